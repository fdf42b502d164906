"""A real hub in a process of its own, and the fixture `hub`."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster.ports import free_ports
from fedtrain import contract
from fedtrain.contract import PrepareTask, encode_task
from tests.support.hub_connections import End

TRAINER = str(Path(contract.__file__).parents[2])
TOKEN = "of the operator, of nobody else"


class Hub:
    """A hub for the resident pods of participants a and b, in its own process."""

    def __init__(self, root: Path) -> None:
        self.ends: list[End] = []
        self.root = root / "exchange"
        self.log = root / "log"
        (self.port,) = free_ports(1)
        task = PrepareTask(
            training="t", uid="0123-4567", round=0, attempt=1, participants=("a", "b")
        )
        own = {
            contract.TASK_ENV: encode_task(task),
            contract.ROOT_ENV: str(self.root),
            contract.HUB_ENV: f"127.0.0.1:{self.port}",
            contract.HUB_TOKEN_ENV: TOKEN,
            contract.CARRIER_ENV: "uid of the hub",
            contract.MESSAGE_ENV: str(root / "message"),
        }
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "fedtrain.aggregation"],
                env=os.environ | {"PYTHONPATH": TRAINER} | own,
                stdout=log,
                stderr=log,
            )
        until = time.monotonic() + 30
        while "the hub is listening" not in self.log.read_text():
            assert time.monotonic() < until, self.log.read_text()
            assert self.process.poll() is None, self.log.read_text()
            time.sleep(0.05)

    def stranger(self) -> End:
        """A connection that has not greeted the hub yet."""
        self.ends.append(End(socket.create_connection(("127.0.0.1", self.port))))
        return self.ends[-1]

    def operator(self) -> End:
        return self.stranger().call(TOKEN)

    def participant(self, name: str, carrier: str = "uid") -> End:
        return self.stranger().call(self.token_of(name), name, carrier)

    def token_of(self, participant: str) -> str:
        return (self.root / "updates" / participant / contract.HUB_FILE).read_text()

    @property
    def memory(self) -> int:
        """The hub's resident memory in MB."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0]) // 1024

    @property
    def files(self) -> int:
        """The number of the hub's open files, connections included."""
        return len(list(Path(f"/proc/{self.process.pid}/fd").iterdir()))

    @property
    def seconds(self) -> float:
        """The hub's processor time so far, in seconds."""
        return int(Path(f"/proc/{self.process.pid}/schedstat").read_text().split()[0]) / 1e9

    def close(self) -> None:
        for end in self.ends:
            end.close()
        self.process.kill()
        self.process.wait()


@pytest.fixture
def hub(tmp_path: Path) -> Iterator[Hub]:
    made = Hub(tmp_path)
    yield made
    made.close()


def report(task: str, **more: Any) -> dict[str, Any]:
    return {"report": task, "state": "Ready", **more}
