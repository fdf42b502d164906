"""Tells an agent's folder from that of a local run, and from a copy of its records."""

import os
from pathlib import Path

from fedoperator.client import training_reader


def is_agent_folder(path: Path) -> bool:
    is_site = any(os.path.isdir(path / name) for name in ("sent", "consents"))
    return is_site and not training_reader.is_run_dir(str(path))


def is_copy(path: Path) -> bool:
    """Whether `fedtrain site log --copy` has made the folder, so that no agent has run in it."""
    has_run = any(os.path.lexists(path / name) for name in ("sent", ".lock"))
    return os.path.isdir(path / "audit") and not has_run
