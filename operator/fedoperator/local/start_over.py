"""Lets a corrected manifest replace a training that got stuck before its first round ended.

A change such as another label makes another training. The stuck one has no trained model to lose,
so the new one may take its --out, in which the old files move to `earlier-<n>/`. The scratch
folders stay, because they may hold ledgers, and keep each training's files apart by its uid.
"""

import itertools
from pathlib import Path
from typing import Any

from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedoperator.local import validation
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status

_MOVED = (
    *("exchange", "children", "rounds", "base/hub", "base/copy-*", "base-folder.txt", "tracking"),
    *("logs/tracking.log", "devices.json", "pauses.json", "status.yaml", "training.yaml"),
)
"""The training's own files come last, so that a rerun finishes an interrupted move."""


def is_needed(document: dict[str, Any], old: Training) -> bool:
    """Whether the valid manifest `document` cannot continue `old`, but may replace it.

    Sites have consented to the old training, and a privacy budget may have been spent on it.
    """
    model, spec = old.status.global_model, old.spec
    is_stuck = old.status.phase in ("Blocked", "Failed") and old.status.output is None
    is_untrained = model is None or model.round == 0
    is_own = spec.budget is None and not spec.has_sites
    if not (is_stuck and is_untrained and is_own and document["metadata"]["name"] == old.name):
        return False
    try:
        validation.validate_training(document, old, is_stopped=True)
    except UsageError:
        return True
    return False


def set_aside(folder: RunDir, name: str) -> Path:
    """Move the training `name`, but no file of the user, to a new subfolder of locked `folder`."""
    candidates = (folder.root / f"earlier-{number}" for number in itertools.count(1))
    target = next(path for path in candidates if not file_status.lexists(path))
    target.mkdir()
    for pattern in (f"logs/{name}-*.log", *_MOVED):
        for path in list(folder.root.glob(pattern)):
            moved = target / path.relative_to(folder.root)
            moved.parent.mkdir(exist_ok=True)
            path.rename(moved)
    folder.create_subfolders()
    return target
