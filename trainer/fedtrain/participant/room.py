"""Checks before a round's first step that its update can be saved, because a privacy budget pays
for the steps even if it cannot."""

import errno
import shutil
from pathlib import Path

from fedtrain.checkpoint.round_state import RoundState, plan_residual, scratch_errors
from fedtrain.files import publication
from fedtrain.files.schema import Schema
from fedtrain.hub import spare_file
from fedtrain.participant.publishing.errors import exchange_errors


def check_room(output: Path, update: Schema, state: RoundState | None, growth: int) -> None:
    """Raises ExchangeError (ExchangeFull), or TryAgain (StateNotSaved) for a full scratch volume.

    Args:
        output: The folder that will have the update.
        state: Where the participant saves its own tensors with the update, if it has any.
        growth: The bytes that those will add.
    """
    size = sum(tensor.nbytes for tensor in update.layout())
    with exchange_errors():
        publication.make_folder(output.parent)
        needed = size - spare_file.measure()
    if state is not None:
        with scratch_errors("StateNotSaved"):
            publication.make_folder(state.folder)
            if state.folder.stat().st_dev == output.parent.stat().st_dev:
                needed += growth
            else:
                _require(state.folder, growth)
    with exchange_errors():
        _require(output.parent, needed)
        spare_file.reserve(size)


def measure_residual(state: RoundState, model: Schema) -> int:
    """The bytes that a codec's residual adds, after it has replaced the outdated states."""
    with scratch_errors("StateNotSaved"):
        return sum(one.nbytes for one in plan_residual(model)) - state.measure_outdated()


def _require(folder: Path, needed: int) -> None:
    usage = shutil.disk_usage(folder)
    if usage.total and usage.free < needed:  # Some network file systems report no size.
        message = f"the round needs {needed:,} bytes, but only {usage.free:,} are free"
        raise OSError(errno.ENOSPC, message)
