"""Keeps the metrics of a round with a privacy budget on the participant's scratch volume.

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/metrics.jsonl

Metrics have no noise, so they belong neither in the receipt nor in the log, which the coordinator
can read if the participant trains in the coordinator's cluster.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from fedtrain.contract import ParticipantTask
from fedtrain.scratch import memory

METRICS_FILE = "metrics.jsonl"


def keep_metrics(task: ParticipantTask, samples: int, metrics: Mapping[str, float]) -> Path:
    """Append a line for this attempt, and return the file. Raises TryAgain."""
    line = {"round": task.round, "attempt": task.attempt, "samples": samples, "metrics": metrics}
    return memory.append(task, METRICS_FILE, json.dumps(line) + "\n")
