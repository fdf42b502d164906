"""A sealed update is trained from start to end under the task that its participant signs."""

import contextlib

import numpy as np
import pytest

from fedtrain import rounds
from fedtrain.contract import (
    IDENTITY_ENV,
    MESSAGE_ENV,
    ROOT_ENV,
    SCRATCH_ENV,
    TASK_ENV,
    Role,
    encode_task,
    update_folder,
)

pytestmark = pytest.mark.promise

NAMES, SHAPES = ["north", "south", "west"], {"a": (8,)}


@pytest.mark.parametrize(("rate", "resumed"), [(0.1, {"step": 1}), (0.0, {})])
def test_a_checkpoint_of_another_task_is_not_resumed(federation, monkeypatch, rate, resumed):
    """Else the coordinator could interrupt a round with rate 0, and have the usual task signed."""
    one = federation(NAMES, SHAPES, holders=2)
    monkeypatch.setenv(ROOT_ENV, str(one.root))
    monkeypatch.setenv(SCRATCH_ENV, str(one.folder / "scratch"))
    monkeypatch.setenv(MESSAGE_ENV, str(one.folder / "message.json"))
    monkeypatch.setenv(IDENTITY_ENV, str(one.folder / "identities/west"))
    usual = {"model": one.model, "roster": one.roster.fingerprint, "sealing": one.sealing}
    for attempt, value in ((1, rate), (2, 0.1)):
        output, parameters = update_folder("west", 1, attempt), {"rate": value}
        task = one.task(Role.TRAIN, "west", 1, attempt, output, parameters=parameters, **usual)
        monkeypatch.setenv(TASK_ENV, encode_task(task))
        model = one.arrays()
        with contextlib.suppress(InterruptedError):
            for rnd in rounds(model):
                progress = rnd.resume(every=1)
                model["a"] += np.float32(rnd.parameters["rate"])
                rnd.step(step=1)
                if attempt == 1:
                    raise InterruptedError
                rnd.submit(samples=1)
    assert progress == resumed
