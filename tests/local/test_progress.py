"""`fedtrain run` writes the progress of its processes into the status."""

import pytest

pytestmark = pytest.mark.processes

SCRIPT = """\
import os, time
import numpy as np
from fedtrain import rounds

for rnd in rounds({"w": np.zeros(3, np.float32)}):
    step = 0
    while not os.path.exists(f"go-{rnd.number}"):
        time.sleep(0.05)
        rnd.report(step := step + 1, 10_000, loss=0.5 / rnd.number, records=8)
    rnd.submit(samples=7)
"""


def test_the_status_follows_each_round_of_a_resident_process(federation):
    federation.of({"a": []}, pods="Resident")
    (federation.folder / "train.py").write_text(SCRIPT)
    process = federation.start()

    def find_measured(number):
        activity = federation.status.get("activity", {}) if federation.round == number else {}
        return [task for task in activity.get("tasks", ()) if "endsAt" in task]

    for number in (1, 2):
        federation.wait_for(lambda: find_measured(number))  # noqa: B023
        (task,) = find_measured(number)
        assert (task["name"], task["round"], task["total"]) == ("a", number, 10_000)
        assert (task["loss"], task["unit"]) == (0.5 / number, "Records")
        assert federation.status["activity"]["left"]
        (federation.folder / f"go-{number}").touch()
    process.communicate(timeout=60)
    assert (process.returncode, "activity" in federation.status) == (0, False)
