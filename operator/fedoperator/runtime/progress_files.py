"""The records of progress of `fedtrain run`, which launchers and the gateway write into the
folders of their workloads."""

import os
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from fedoperator.api.round import FederatedRound
from fedoperator.common.files import open_regular
from fedoperator.rounds.observed import AttemptKey, WorkloadStatus
from fedoperator.rounds.status import activity
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import PROGRESS_LIMIT, ProgressRecord, progress_file


def read_all(
    run_dir: RunDir,
    rounds: Sequence[FederatedRound],
    workloads: Mapping[AttemptKey, WorkloadStatus],
) -> activity.Records:
    """The records of the running tasks that have one."""
    records = {}
    for key, _ in activity.list_running(rounds):
        if (job := workloads.get(key)) is not None:
            record = _read(run_dir.children / job.name / progress_file(key.role))
            if record is not None and record.task == activity.format_key(key):
                records[record.task] = record
    return records


def _read(path: Path) -> ProgressRecord | None:
    try:
        with open_regular(path) as file:
            age = max(0.0, time.time() - os.fstat(file.fileno()).st_mtime)
            record = ProgressRecord.from_json(file.read(PROGRESS_LIMIT + 1))
    except OSError, ValueError:  # none has been written yet, or the script has spoiled it
        return None
    return record.after(age) if age < activity.KEPT_SECONDS else None
