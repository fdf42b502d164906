"""Reads the records of a task and tells their owner how that went; with a budget, nobody else.

$FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/data.log
$FEDTRAIN_LEDGER/records.json, *-files.json                     for a site's agent
"""

import functools
import os
from pathlib import Path
from typing import Any

from fedtrain.checkpoint import round_state
from fedtrain.common import atomic
from fedtrain.common.atomic import sync_folder
from fedtrain.common.silence import discard_output
from fedtrain.contract import (
    DATA_LOG,
    LEDGER_ENV,
    RECORD_COUNTS_FILE,
    ParticipantTask,
    RecordCounts,
    TrainedFiles,
)
from fedtrain.distributed.collective import Ranks, get_rank
from fedtrain.errors import DataError
from fedtrain.files.publication import make_folder
from fedtrain.log import log
from fedtrain.recipes.data import DataOptions, Encoder, Split, prepare_splits
from fedtrain.supervisor import trial_notes


def prepare_openly(
    task: ParticipantTask,
    folder: Path,
    options: DataOptions,
    encoder: Encoder[Any, Any],
    cache: Path,
) -> tuple[Split | None, Split | None]:
    """Like `prepare_splits`, but `DATA_LOG` gets a copy of the log, and the lines that quote."""
    write_log = functools.partial(log_locally, task, f"round {task.round}: ")

    def write_both(line: str) -> None:
        if not trial_notes.is_trial():
            log(line)
        write_log(line)

    try:
        return prepare_splits(folder, options, encoder, cache, log=write_both, tell_owner=write_log)
    except DataError as error:
        has_details = error.reason == "UnusableRecords" or (
            error.reason == "ColumnMissing" and options.templates
        )
        if has_details and round_state.is_persistent():
            log(f"the details are in {round_state.participant_folder(task) / DATA_LOG}")
        raise


def prepare_privately(
    task: ParticipantTask,
    folder: Path,
    options: DataOptions,
    encoder: Encoder[Any, Any],
    cache: Path,
) -> tuple[Split | None, Split | None]:
    """Like `prepare_splits`, but counts, file names and line numbers go to `DATA_LOG` only."""
    write_log = functools.partial(log_locally, task, f"round {task.round}: ")
    file = round_state.participant_folder(task) / DATA_LOG
    try:
        with discard_output():
            splits = prepare_splits(folder, options, encoder, cache, log=write_log)
    except DataError as error:
        write_log(f"{error.reason}: {error}")
        reason = error.reason
    else:
        if task.probe and splits[0] is not None and not splits[0].has_columns:
            # Otherwise nobody would be counted, for the whole training. This must not depend on
            # which records are usable, because the coordinator can choose that with maxLength.
            cause = f"no record has the recipe's columns, which are listed in {file}"
            remedy = "name yours with --column or --person of `fedtrain consent`"
            raise DataError("ColumnMissing", f"{cause}; {remedy}")
        if get_rank() == 0:
            log(f"the numbers of read and skipped records stay at this participant, in {file}")
        return splits
    # Raised outside of the handler, the error does not carry the original one into the pod's log.
    if trial_notes.is_trial():  # its scratch is about to be deleted
        raise DataError(reason, "the data cannot be used; the cause is in the trial's details")
    raise DataError(
        reason, f"the data cannot be used; the cause stays at the participant, in {file}"
    )


def log_locally(task: ParticipantTask, prefix: str, line: str) -> None:
    """On rank 0, add a line to `DATA_LOG`, where `prefix` precedes it, and to a trial's details."""
    if get_rank() == 0:
        round_state.append(task, DATA_LOG, f"{prefix}{line}\n")
        trial_notes.describe_data(line)


def publish_counts(split: Split, failed: int) -> None:
    """On rank 0, leave the counts of the current task for the agent, if this is a site."""
    if get_rank() == 0 and (folder := os.environ.get(LEDGER_ENV)):
        people = split.count_people()
        assert people is not None, "with a budget, a record without a person is skipped"
        counts = RecordCounts(
            used=len(split.records), skipped=split.skipped, people=people, failed=failed
        )
        make_folder(Path(folder))
        atomic.replace_file(Path(folder) / RECORD_COUNTS_FILE, counts.to_json())


def publish_files(name: str, files: TrainedFiles) -> None:
    """On rank 0, tell the agent which files the current task works on, if this is a site.

    The note is on disk before the first step, so that it outlasts a task or machine that dies.
    """
    if get_rank() == 0 and (folder := os.environ.get(LEDGER_ENV)):
        note = Path(folder) / name
        make_folder(note.parent)
        with atomic.stage_file(note, files.to_json(), fsync=True) as staged:
            atomic.rename_over(staged, note)
        sync_folder(note.parent)


class FailedPasses:
    """Counts a task's passes that failed on a record, for the owner of the data alone.

    kinds: the classes of this rank's errors, whose text might tell a record's length.
    """

    def __init__(self, task: ParticipantTask) -> None:
        self._task = task
        self._split: Split | None = None
        self._label = ""
        self.kinds: list[str] = []

    def begin(self, split: Split, label: str) -> None:
        """Start the counts of a task that works on `split`; `label` names it in `DATA_LOG`."""
        self._split, self._label, self.kinds = split, label, []
        publish_counts(split, failed=0)

    def add(self, error: Exception) -> None:
        self.kinds.append(type(error).__name__)

    def report(self, ranks: Ranks) -> None:
        """Tell the owner how many passes have failed on all ranks; collective."""
        assert self._split is not None, "the task has begun"
        kinds = [kind for own in ranks.gather(self.kinds) for kind in own]
        publish_counts(self._split, len(kinds))
        if kinds:
            line = "passes over a record that failed and counted as zero"
            log_locally(self._task, f"{self._label}: ", f"{line}: {len(kinds)} ({kinds[0]})")
