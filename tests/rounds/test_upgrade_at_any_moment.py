"""A training continues from whatever state the last release has left it in."""

import os
import subprocess
import sys

import pytest

from tests.support.releases import LATEST, unpack_release
from tests.support.rounds import random_states
from tests.support.tiers import for_release

pytestmark = [pytest.mark.thorough, pytest.mark.stored]


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = tmp_path_factory.mktemp("upgrade") / "released"
    return os.pathsep.join([unpack_release(LATEST, folder, "tests/support"), str(folder)])


def list_late(cluster):
    rounds = cluster.rounds.values()
    tasks = ((rnd.name, role, task) for rnd in rounds for role, task in rnd.status.tasks())
    return {(name, role, task.name) for name, role, task in tasks if task.state == "Late"}


@pytest.mark.parametrize(
    "seed", [pytest.param(one, marks=() if one in (1, 3) else for_release) for one in range(10)]
)
def test_the_upgrade_stops_no_task_and_the_training_succeeds(tmp_path, released, seed):
    file = tmp_path / "states"
    command = [sys.executable, "-P", random_states.__file__, str(seed), file]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": released}, check=True, timeout=250)
    count = 0
    for cluster in random_states.read_states(file):
        count += 1
        late, working = list_late(cluster), set(cluster.active_tasks())
        cluster.settle()
        assert list_late(cluster) == late
        assert working <= set(cluster.active_tasks())
        assert cluster.edit_spec(suspend=False).run_to_end().training.status.phase == "Succeeded"
    assert count > 10
