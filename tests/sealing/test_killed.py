"""A process that adds, opens or aggregates sealed updates can be killed at any write without harm.

If a killed task runs again, it publishes the same bytes as a task that was never killed.
"""

import copy
import os
import shutil

import pytest

from benchmarks.harness.sealed_federation import SealedFederation, updates
from fedtrain.common import fork
from fedtrain.files import publication
from fedtrain.files.tensorfile import TensorWriter
from fedtrain.sealing import key_holder
from tests.support.tiers import some

NAMES, SHAPES = ["north", "south", "west"], {"a": (50,), "b": (3, 4)}

SEEDS = {2: (["north"], ["south"]), 3: (["south", "west"], ["north"])}
"""Number of key holders → the masks that north and south add up."""

STEPS = {
    "gather": (lambda one: one.gather(NAMES), "global/1/gathered-1"),
    "open": (lambda one: one.open("north", SEEDS[one.holders][0]), "updates/north/1/opening-1"),
    "open-next": (
        lambda one: one.open("south", SEEDS[one.holders][1]),
        "updates/south/1/opening-1",
    ),
    "aggregate": (lambda one: one.publish([("north", 1), ("south", 1)]), "global/1/1"),
}
POINTS = 9
"""Tests kill each step before one of its writes 1 to 9; no step makes nine writes."""


@pytest.fixture(scope="module", params=SEEDS)
def before(request, tmp_path_factory):
    """Step → the federation before the step, and the bytes that the step publishes."""
    with pytest.MonkeyPatch.context() as patch:
        folder = tmp_path_factory.mktemp("sealed")
        one = SealedFederation(
            folder=folder / "now", patch=patch, names=NAMES, shapes=SHAPES, holders=request.param
        )
        given = updates(NAMES, SHAPES)
        for name in NAMES:
            one.train(name, given[name])
        found = {}
        for step, (act, output) in STEPS.items():
            kept = moved(one, folder / step)
            act(copy.copy(one))
            found[step] = kept, published(one, output)
    return found


def moved(one, folder):
    shutil.copytree(one.folder, folder)
    copied = copy.copy(one)
    copied.folder = folder
    return copied


def published(one, output):
    return {path.name: path.read_bytes() for path in (one.root / output).iterdir()}


def killed(act, at):
    """Run `act` in a child process, which dies before write number `at`. Returns the child's exit
    code."""
    child = fork.fork_process()
    if child:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    left = [at]

    def dying(write):
        def written(*arguments, **more):
            left[0] -= 1
            if left[0] == 0:
                os._exit(9)
            return write(*arguments, **more)

        return written

    TensorWriter.write = dying(TensorWriter.write)
    publication._write_durably = dying(publication._write_durably)
    publication.rename_without_replacing = dying(publication.rename_without_replacing)
    key_holder._record_opened = dying(key_holder._record_opened)
    try:
        act()
    finally:
        os._exit(0)


@pytest.mark.thorough
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("at", some(range(1, POINTS + 1), of=3))
def test_the_next_run_publishes_the_same_bytes(before, tmp_path, step, at):
    (act, output), (begin, wanted) = STEPS[step], before[step]
    one = moved(begin, tmp_path / "copy")
    code = killed(lambda: act(one), at)
    assert code == 9 or at > 4  # every step makes at least four writes
    assert code == 0 or at < POINTS
    act(one)
    assert published(one, output) == wanted
