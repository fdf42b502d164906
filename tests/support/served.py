"""A real hub that serves its exchange volume, and the pods of its participants as processes.

`python -m tests.support.served run ...` is `fedtrain run` with the copies and keys that the pods of
a served training have in a cluster.
"""

import contextlib
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from devcluster.ports import free_ports
from fedtrain import contract
from fedtrain.contract import Exit, ModelRef, ParticipantTask, PrepareTask, Role
from tests.support import stopping
from tests.support.hub_connections import End
from tests.support.hub_process import TOKEN, TRAINER

UID = "01234567-89ab"
NAMES = ("north", "south")


def wait_until(holds: Any, seconds: float = 90) -> Any:
    until = time.monotonic() + seconds
    while not (value := holds()):
        assert time.monotonic() < until, "waited too long"
        time.sleep(0.02)
    return value


def a_task(name: str = "north", role: Role = Role.TRAIN, attempt: int = 1, **more: Any) -> Any:
    number = 0 if role is Role.INIT else more.pop("round", 1)
    return ParticipantTask(
        role=role,
        training="t",
        uid=UID,
        round=number,
        participant=name,
        attempt=attempt,
        output=contract.output_folder(role, name, number, attempt),
        **{"model": None if role is Role.INIT else ModelRef(path="global/0/1", digest="")} | more,
    )


class ServingHub:
    """The hub of `NAMES`. The test plays the operator."""

    def __init__(self, folder: Path, **variables: str) -> None:
        self.folder, self.root, self.keys = folder, folder / "exchange", folder / "keys"
        self.port, self.files_port = free_ports(2)
        self.keys.mkdir()
        for name in NAMES:
            (self.keys / name).write_text(secrets.token_hex(32))
        self._variables = variables
        self._sending = threading.Lock()
        self.start()

    def start(self) -> None:
        task = PrepareTask(training="t", uid=UID, round=0, attempt=1, participants=NAMES)
        own = {
            contract.TASK_ENV: contract.encode_task(task),
            contract.ROOT_ENV: str(self.root),
            contract.HUB_ENV: f"127.0.0.1:{self.port}",
            contract.HUB_TOKEN_ENV: TOKEN,
            contract.FILES_ENV: f"127.0.0.1:{self.files_port}",
            contract.FILES_KEY_ENV: str(self.keys),
            contract.MESSAGE_ENV: str(self.folder / "message"),
            "PYTHONPATH": TRAINER,
            "HOME": str(self.folder),
        }
        log = self.folder / "hub.log"
        with log.open("w") as file:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "fedtrain.aggregation"],
                env=os.environ | own | self._variables,
                stderr=file,
                stdout=file,
                start_new_session=True,
            )
        wait_until(lambda: "is listening" in log.read_text() or self.process.poll() is not None)
        assert self.process.poll() is None, log.read_text()

        self.operator = End(socket.create_connection(("127.0.0.1", self.port))).call(TOKEN)
        threading.Thread(target=self._beat, args=(self.operator,), daemon=True).start()

    def _beat(self, operator: End) -> None:
        with contextlib.suppress(OSError):  # until the connection is closed
            while True:
                time.sleep(1)
                with self._sending:
                    operator.say({"beat": 1})

    @property
    def server_pid(self) -> int:
        pid = self.process.pid
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])

    def open(self, *tasks: ParticipantTask, first: int = 1, **more: Any) -> None:
        """Let the hub accept the outputs of these tasks, and the updates of their attempts since
        `first`, and wait until it does."""
        trains = (task for task in tasks if task.role is Role.TRAIN and task.attempt > first)
        earlier = [replace(task, attempt=first) for task in trains]
        ids = [contract.task_id(task) for task in (*earlier, *tasks)]
        with self._sending:
            self.operator.say({"tasks": {}, "open": ids, **more})
        wait_until(lambda: json.loads((self.folder / "open-tasks.json").read_text()) == ids)

    def put(self, path: str, content: bytes = b"{}") -> Path:
        (file := self.root / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
        return file

    def describe_pod(self, task: ParticipantTask) -> dict[str, str]:
        """The variables of a pod with a scratch claim."""
        scratch = self.folder / f"{task.participant}-scratch"
        scratch.mkdir(exist_ok=True)
        return {
            contract.TASK_ENV: contract.encode_task(task),
            contract.FILES_ENV: f"127.0.0.1:{self.files_port}",
            contract.FILES_KEY_ENV: (self.keys / task.participant).read_text(),
            contract.SCRATCH_ENV: str(scratch),
            contract.COPIES_ENV: str(scratch / ".copies"),
            contract.SPEC_HASH_ENV: "0123456789abcdef",
            contract.MESSAGE_ENV: str(scratch / "message"),
            "HOME": str(scratch),
            "PYTHONPATH": TRAINER,
        }

    def launch(self, task: ParticipantTask, script: str, **variables: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, "-m", "fedtrain.launch", "--", sys.executable, "-c", script],
            env=os.environ | self.describe_pod(task) | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def kill(self) -> None:
        """End the hub and its server, as the loss of their pod does."""
        self.operator.close()
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


SCRIPT = """
import os, time
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(100_000, np.float32)}
for rnd in rounds(model):
    with open(os.path.expanduser("~/trained"), "a") as file:
        file.write(str(rnd.number))
    while os.path.exists(os.path.expanduser("~/closed")):
        time.sleep(0.02)
    model["w"] += 1
    rnd.submit(samples=1)
    open(os.path.expanduser("~/submitted"), "w").close()
"""


def finish(pod):
    try:
        output = pod.communicate(timeout=120)[0]
    finally:
        pod.kill()
    print(output)
    return pod.returncode


def initialize(hub, **variables):
    """Let north make the initial model, and open its task of round 1."""
    hub.open(init := a_task(role=Role.INIT))
    assert finish(hub.launch(init, SCRIPT, **variables)) == Exit.OK
    digest = json.loads((hub.root / init.output / contract.MANIFEST_FILE).read_text())["digest"]
    hub.open(task := a_task(model=ModelRef(path=init.output, digest=digest)))
    return task, hub.folder / "north-scratch"


def _run_served() -> None:
    from fedoperator.cli.main import main
    from fedoperator.local import runner
    from fedoperator.rounds.jobs.resident_pods import hash_spec
    from fedoperator.runtime.local_commands import Machine

    decide, build_commands, (port,) = runner.decide, Machine.build_commands, free_ports(1)

    def decide_served(training: Any, *others: Any) -> Any:
        exchange = training.spec.exchange.replace(access="Served")
        return decide(training.replace(spec=training.spec.replace(exchange=exchange)), *others)

    def build_served(self: Any, workload: Any, uid: str) -> list[Any]:
        (command, *others), keys = build_commands(self, workload, uid), self.folder.root / "keys"
        variables = command.environment | {contract.FILES_ENV: f"127.0.0.1:{port}"}
        variables["HOME"] = str(self.folder.root)
        if workload.serves_files:
            keys.mkdir(exist_ok=True)
            for party in workload.training.spec.parties:
                if not (keys / party.name).exists():
                    (keys / party.name).write_text(secrets.token_hex(32))
            variables[contract.FILES_KEY_ENV] = str(keys)
        elif workload.has_copy:
            name = workload.key.participant
            variables[contract.FILES_KEY_ENV] = (keys / name).read_text()
            variables[contract.COPIES_ENV] = str(self.folder.root / "copies" / name)
            variables[contract.SPEC_HASH_ENV] = hash_spec(workload.training.spec, workload.key)
            del variables[contract.ROOT_ENV]
            if stopping.STOPS_ENV in variables:
                launcher = {"fedtrain.launch": stopping.__name__}
                command = replace(
                    command, arguments=[launcher.get(w, w) for w in command.arguments]
                )
        return [replace(command, environment=variables), *others]

    runner.decide, Machine.build_commands = decide_served, build_served
    sys.exit(main(sys.argv[1:]))


if __name__ == "__main__":
    _run_served()
