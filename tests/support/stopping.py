"""Stops north's pods at chosen moments after its update of round 1 has been saved.

A moment is a number of operations on files and sockets, counted over the launcher and the script,
both of which call `install`. The folder in STOPS has `plan.json`, with a moment and a signal for
each attempt that is stopped, and gets a file `stopped-ATTEMPT` for each stop.
"""

import atexit
import contextlib
import json
import os
import signal
import sys
from pathlib import Path

STOPS_ENV = "STOPS"
_EVENTS = {"os.rename", "os.remove", "os.mkdir", "socket.connect", "http.client.send"}


def install(*, is_launcher: bool = False) -> None:
    task = json.loads(os.environ["FEDTRAIN_TASK"])
    if STOPS_ENV not in os.environ or task["participant"] != "north" or task["round"] > 1:
        return
    folder, attempt = Path(os.environ[STOPS_ENV]), task["attempt"]
    plan = json.loads((folder / "plan.json").read_text())
    if task["role"] != "train" or attempt > len(plan):
        return
    moment, number = plan[attempt - 1]
    pids, stopped = folder / f"pids-{attempt}", folder / f"stopped-{attempt}"
    with pids.open("a") as file:
        print(os.getpid(), file=file)
    counter = os.open(folder / f"count-{attempt}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def stop() -> None:
        if stopped.exists():
            return
        stopped.touch()
        launcher, *scripts = map(int, pids.read_text().split())
        others = scripts if number == signal.SIGKILL else []
        for pid in sorted([launcher, *others], key=lambda pid: pid == os.getpid()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def count(event: str, arguments: object) -> None:
        if event not in _EVENTS:
            return
        output = Path(os.environ.get("FEDTRAIN_ROOT", "/nowhere"), task["output"])
        if attempt > 1 or output.exists():
            os.write(counter, b".")
            # A resident pod that removes the receipt has come to the end of the round.
            is_over = event == "os.remove" and ".sent" in str(arguments)
            if os.fstat(counter).st_size > moment or is_over:
                stop()

    sys.addaudithook(count)
    if is_launcher:
        atexit.register(stop)


if __name__ == "__main__":
    from fedtrain import launch

    install(is_launcher=True)
    sys.exit(launch.main(sys.argv[1:]))
