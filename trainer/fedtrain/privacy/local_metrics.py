"""Keeps the metrics of a task with a privacy budget on the participant's scratch volume.

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/metrics.jsonl        of training
    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/evaluations.jsonl    of evaluations
    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/labels.jsonl         of each label

Metrics have no noise, so they belong neither in the receipt nor in the log, which the coordinator
can read if the participant trains in the coordinator's cluster.
"""

import json
import os
import traceback
from collections.abc import Callable, Mapping
from typing import Any

from fedtrain.checkpoint import round_state
from fedtrain.contract import (
    LEDGER_ENV,
    LOCAL_LABELS_FILE,
    LOCAL_RESULT_FILES,
    Counts,
    LabelCounts,
    LabelTable,
    ParticipantTask,
    Role,
)
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError
from fedtrain.supervisor import owner_notes, trial_notes

METRICS_FILE = "metrics.jsonl"


def evaluate_locally(
    task: ParticipantTask,
    ranks: SyncedRanks,
    measure: Callable[[], tuple[dict[str, float], int, Counts | None]],
) -> None:
    """Save what `measure` returns (metrics, samples and counts), or else its error; collective.

    An evaluation spends no budget, so whether it failed must not show. A trial raises the error,
    because only the data's owner sees it.
    """
    ranks.on_rank_zero(lambda: _check_scratch(task))
    metrics: dict[str, float] = {}
    samples, own = 0, ""
    try:
        metrics, samples, counts = measure()
        if isinstance(counts, LabelCounts) and ranks.rank == 0:
            _save_labels(task, counts)
    except BaseException as raised:  # sys.exit(), and a panic in a tokenizer, are no Exception
        if trial_notes.is_trial() or isinstance(raised, KeyboardInterrupt):
            raise
        own = traceback.format_exc()
    error = next(filter(None, ranks.gather(own)), None)
    if error is None:
        _save(task, ranks, samples, metrics)
    else:
        _save(task, ranks, 0, {}, error=error)


def save_training(
    task: ParticipantTask,
    ranks: SyncedRanks,
    samples: int,
    metrics: Mapping[str, float],
    not_finite: int,
) -> None:
    """Save a round's metrics, and how many of its gradients counted as zero; collective."""
    _save(task, ranks, samples, metrics, **({"notFinite": not_finite} if not_finite else {}))
    if not_finite and (os.environ.get(LEDGER_ENV) or trial_notes.is_trial()):
        line = f"{not_finite} records had a gradient that was not finite, and counted as zero"
        ranks.log(line)  # at a site, the log stays with the owner
        trial_notes.describe_data(line)


def _save(
    task: ParticipantTask,
    ranks: SyncedRanks,
    samples: int,
    metrics: Mapping[str, float],
    **more: Any,
) -> None:
    """Append a line with rank 0's numbers for this attempt, and log the file's name; collective.

    Raises TryAgain, and ContractError (NoScratch) if the file would be lost with this process.
    """
    ranks.on_rank_zero(lambda: _check_scratch(task))
    is_evaluation = task.role is Role.EVALUATE
    name = LOCAL_RESULT_FILES[task.role] if is_evaluation else METRICS_FILE
    line = {"round": task.round, "attempt": task.attempt, "samples": samples, "metrics": metrics}
    if is_evaluation and ranks.rank == 0:
        owner_notes.leave(task, line | more)
    file = ranks.on_rank_zero(
        lambda: round_state.append(task, name, json.dumps(line | more) + "\n")
    )
    what = "metrics and errors" if is_evaluation else "metrics"
    ranks.log(f"{what} stay at this participant, in {file}")


def _save_labels(task: ParticipantTask, counts: LabelCounts) -> None:
    rows = [row._asdict() for row in LabelTable.from_counts(counts).list_rows()]
    line = {"round": task.round, "attempt": task.attempt, "labels": rows}
    round_state.append(task, LOCAL_LABELS_FILE, json.dumps(line) + "\n")


def _check_scratch(task: ParticipantTask) -> None:
    if not round_state.is_persistent():
        message = "with a privacy budget, metrics stay on the scratch volume"
        raise ContractError("NoScratch", f"{message}; set scratch for {task.participant}")


def log_step(task: ParticipantTask, number: int, step: int, values: Mapping[str, object]) -> None:
    """Keep a line of the training log of round `number`, whose losses have no noise."""
    line = {"round": number, "step": step, **values}
    round_state.append(task, "trainer-log.jsonl", json.dumps(line, default=str) + "\n")
