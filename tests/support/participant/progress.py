"""Collects the records of progress of a training that runs in this process."""

from pathlib import Path

import pytest

from fedtrain.contract import OUTCOME_ENV, ProgressRecord
from fedtrain.participant import checkpointing
from fedtrain.supervisor import progress


def watch_progress(patch: pytest.MonkeyPatch, folder: Path) -> list[ProgressRecord]:
    """A list that gets the record as the launcher would read it, after every step and stage."""
    seen, write = [], progress.Tracker._write

    def write_and_read(tracker, now):
        write(tracker, now)
        if tracker._path == folder / "progress":
            seen.append(progress.read_progress(folder / "outcome", tracker._task)[1])

    checkpointing._get_heartbeat(0)  # made first, so that it installs no signal handler
    patch.setenv(OUTCOME_ENV, str(folder / "outcome"))
    patch.setattr(progress, "WRITE_INTERVAL", 0)
    patch.setattr(progress.Tracker, "_write", write_and_read)
    return seen
