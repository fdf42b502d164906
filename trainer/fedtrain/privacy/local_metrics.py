"""Keeps the metrics of a task with a privacy budget on the participant's scratch volume.

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/metrics.jsonl        of training
    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/evaluations.jsonl    of evaluations

Metrics have no noise, so they belong neither in the receipt nor in the log, which the coordinator
can read if the participant trains in the coordinator's cluster.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from fedtrain.checkpoint import round_state
from fedtrain.contract import ParticipantTask, Role
from fedtrain.errors import ContractError

METRICS_FILE = "metrics.jsonl"
EVALUATIONS_FILE = "evaluations.jsonl"


def save_metrics(task: ParticipantTask, samples: int, metrics: Mapping[str, float]) -> Path:
    """Append a line for this attempt, and return the file.

    Raises TryAgain, and ContractError (NoScratch) if the file would be lost with this process.
    """
    if not round_state.is_persistent():
        message = "with a privacy budget, metrics stay on the scratch volume"
        raise ContractError("NoScratch", f"{message}; set scratch for {task.participant}")
    name = EVALUATIONS_FILE if task.role is Role.EVALUATE else METRICS_FILE
    line = {"round": task.round, "attempt": task.attempt, "samples": samples, "metrics": metrics}
    return round_state.append(task, name, json.dumps(line) + "\n")
