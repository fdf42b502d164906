"""Gateway, agents and coordinator are killed at random, and all global models stay the same.

Quicker tests kill a coordinator in tests/local/test_interruptions.py, the gateway in
test_upload.py, and the agent in test_restart.py.
"""

import contextlib
import os
import random
import signal
import time
from pathlib import Path

import pytest
import yaml

from fedoperator.runtime import processes
from tests.support.sites.example import HOSPITALS, Example
from tests.support.sites.terminals import Terminal

pytestmark = [pytest.mark.processes, pytest.mark.release]

COORDINATOR, GATEWAY = "coordinator", "gateway"


@pytest.mark.parametrize("kills", [4, 50])
def test_no_round_is_lost_when_processes_are_killed(tmp_path: Path, kills: int) -> None:
    """The test kills four processes in each round except the last."""
    example = Example(tmp_path)
    rounds = kills // 4 + 1
    document = yaml.safe_load(example.file.read_text())
    document["spec"]["rounds"] = rounds
    example.file.write_text(yaml.safe_dump(document))
    began = time.monotonic()
    wanted = example.digests_of_one_machine()
    seconds_a_round = (time.monotonic() - began) / rounds

    with contextlib.ExitStack() as running:
        started: dict[str, Terminal] = {}

        def start(name: str) -> None:
            again = example.coordinator() if name == COORDINATOR else example.agent(name, "--yes")
            started[name] = running.enter_context(again)

        for name in HOSPITALS:
            start(name)
            example.add_site(started[name])
        start(COORDINATOR)
        chance = random.Random(kills)
        for number in range(kills):
            example.reaches_round(1 + number // 4)
            time.sleep(chance.uniform(0, seconds_a_round / 2))
            assert started[COORDINATOR].process.poll() is None, started[COORDINATOR].text
            name = chance.choice([COORDINATOR, GATEWAY, *HOSPITALS])
            if name == GATEWAY:  # the coordinator starts the gateway again
                for pid in processes.find_marked(str(tmp_path / "runs/sites/gateway")):
                    os.kill(pid, signal.SIGKILL)
            else:
                started[name].process.kill()
                started[name].process.wait()
                start(name)
        assert started[COORDINATOR].ends(600) == 0, started[COORDINATOR].text
        for name in HOSPITALS:
            started[name].press_ctrl_c()
            assert started[name].ends() == 128 + signal.SIGINT
    assert example.processes == []
    assert len(wanted) == 1 + rounds
    assert example.digests("runs/sites") == wanted
