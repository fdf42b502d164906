"""Carries a warning from a script to its task's result; see `contract.result_warnings`."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.contract import OUTCOME_ENV, RESULT_WARNINGS, WARNING_KEY
from fedtrain.log import log


def leave(reason: str) -> None:
    """Leave one of `RESULT_WARNINGS` for the result of the current task."""
    if (prefix := os.environ.get(OUTCOME_ENV)) is None:
        return
    try:
        Path(f"{prefix}-{reason}").touch()
    except OSError as error:
        log(f"cannot report the warning {reason}: {error}")


def has_warning() -> bool:
    """Whether the current task has already left the one warning that its result can have."""
    prefix = os.environ.get(OUTCOME_ENV)
    return prefix is not None and any(Path(f"{prefix}-{one}").exists() for one in RESULT_WARNINGS)


def collect(result: Mapping[str, Any], prefix: Path | str | None) -> dict[str, Any]:
    """`result` with the warning that was left at `prefix`, which later tasks do not repeat."""
    for reason in RESULT_WARNINGS:
        mark = Path(f"{prefix}-{reason}")
        if prefix is not None and mark.exists():
            mark.unlink()
            return {**result, WARNING_KEY: reason}
    return dict(result)
