"""Decides whether a folder that the user names is a privacy ledger that trainings read."""

import os
import re
from pathlib import Path

from fedoperator.api.base import NAME_PATTERN
from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.api.field_types import SCRATCH_PATH
from fedoperator.common.errors import UsageError
from fedoperator.runtime.run_directory import RunDir
from fedtrain.privacy import ledger


def resolve_existing(given: Path) -> Path:
    """The ledger's folder. Raises UsageError if it is missing, or only contains ledgers."""
    folder = Path(os.path.abspath(given))
    if _is_out(folder) or (folder.name == "scratch" and _is_run(folder.parent)):
        out = folder if _is_out(folder) else folder.parent
        right = out / "scratch" / "PARTICIPANT" if _is_run(out) else out / "scratch"
        raise UsageError(f"{given} is not a ledger directory; use {right}")
    if not folder.is_dir() and not (folder.name == "scratch" and _is_site_ledger(folder)):
        raise UsageError(
            f"{given} is not a directory; pass a scratch directory or a site's ledger. At a "
            "new site, start the agent once to create it (without --yes, it runs nothing)"
        )
    for root in filter(_is_site_ledger, (folder, folder.parent)):
        ledger.mark_site(root)  # the agent marks a ledger only when it first needs it
    return folder


def resolve_for_limit(given: Path, *, is_claim: bool) -> Path:
    """The directory to store a limit in, created if it is a site's new ledger. Raises UsageError if
    no training would read it, unless the user vouches for it as a scratch claim (`is_claim`)."""
    if _is_site_ledger(new := Path(os.path.abspath(given))):
        ledger.mark_site(new)
    folder = resolve_existing(given)
    has_trained = any((folder / ledger.FOLDER / n).exists() for n in _WRITTEN_BY_TRAININGS)
    if is_claim or has_trained or folder == Path(SCRATCH_PATH) or ledger.find_site(folder):
        return folder
    if folder.name == "scratch" and _is_unused(folder.parent):
        ledger.mark_site(folder)
        return folder
    if folder.parent.name == "scratch":
        out = folder.parent.parent
        training = RunDir(out).read_training()
        if _is_unused(out) or (training is not None and training.spec.party(folder.name)):
            return folder
    raise UsageError(
        f"{given} is not a ledger directory; use scratch/ in a site agent's directory or "
        "scratch/PARTICIPANT in a run directory, or add --claim for a new scratch claim"
    )


_WRITTEN_BY_TRAININGS = (ledger.LEDGER_FILE, ledger.COUNTS_FILE)


def _is_out(folder: Path) -> bool:
    """Whether an agent or `fedtrain run` keeps its files in the folder."""
    return RunDir(folder).children.is_dir() and RunDir(folder).exchange.is_dir()


def _is_run(folder: Path) -> bool:
    return (folder / "training.yaml").exists()


def _is_site_ledger(folder: Path) -> bool:
    """Whether an agent keeps a ledger in the folder, or will once a consent names it."""
    from fedoperator.sites.agent.privacy_ledgers import NAMED_LEDGERS_DIR  # slow to import

    is_named = (
        folder.parent.name == NAMED_LEDGERS_DIR
        and re.fullmatch(NAME_PATTERN, folder.name) is not None
    )
    if is_named and folder.name != DEFAULT_LEDGER:
        out = folder.parent.parent
    elif folder.name == "scratch":
        out = folder.parent
    else:
        return False
    return _is_out(out) and (out / "sent").is_dir()


def _is_unused(folder: Path) -> bool:
    """Whether the folder is being prepared for the first start of an agent or a run."""
    return {path.name for path in folder.iterdir()} <= {"scratch", "key"}
