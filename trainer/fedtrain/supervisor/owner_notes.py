"""Tells the owner of a site how a task has ended of which the coordinator learns nothing."""

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.contract import EVALUATION_ERROR_FILE, LEDGER_ENV, LOCAL_RESULT_NOTE, ParticipantTask
from fedtrain.log import log


def leave(task: ParticipantTask, line: Mapping[str, Any]) -> None:
    """Leave the task's line of metrics, or its error, where the agent reads it, which cannot open a
    scratch claim. At a site, the log stays with the owner too; elsewhere, this does nothing."""
    if not (folder := os.environ.get(LEDGER_ENV)):
        return
    name, text = LOCAL_RESULT_NOTE, json.dumps(line)
    if (error := line.get("error")) is not None:
        log(f"the task to {task.role} failed, which the coordinator is not told:\n{error}")
        name, text = EVALUATION_ERROR_FILE, error[-2000:]
    try:
        Path(folder).mkdir(parents=True, exist_ok=True)
        Path(folder, name).write_text(text, "utf-8", "replace")
    except OSError as failure:
        log(f"the agent cannot be told: {failure}")
