"""Carries a warning from a script to its task's result; see `contract.result_warnings`."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.common import file_status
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
    return bool(_list_reasons(os.environ.get(OUTCOME_ENV)))


def collect(result: Mapping[str, Any], prefix: Path | str | None) -> dict[str, Any]:
    """`result` with one of the warnings that were left at `prefix`; later tasks get none."""
    reasons = _list_reasons(prefix)
    for reason in reasons:
        Path(f"{prefix}-{reason}").unlink()
    return {**result, WARNING_KEY: reasons[0]} if reasons else dict(result)


def _list_reasons(prefix: Path | str | None) -> list[str]:
    if prefix is None:
        return []
    return [reason for reason in RESULT_WARNINGS if file_status.exists(Path(f"{prefix}-{reason}"))]
