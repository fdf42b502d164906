"""Decides whether a folder that the user names is a privacy ledger that trainings read."""

import os
from pathlib import Path

from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.api.field_types import SCRATCH_PATH
from fedoperator.common.errors import UsageError
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.ledger import location, logged_spending, spent
from fedoperator.sites.records.ledger.location import Location
from fedtrain.common import file_status
from fedtrain.privacy import ledger


def find_site_ledger(given: Path) -> Location | None:
    """The ledger of a site's agent that a folder names, directly or through a link, if any."""
    return location.parse(Path(os.path.abspath(given))) or location.parse(given.resolve())


def find_loss(given: Path) -> logged_spending.Loss | None:
    """What a site's ledger lacks of its audit log. Raises LedgerError and OSError."""
    site = find_site_ledger(given)
    return None if site is None else logged_spending.find_losses(site.root).get(site.name)


def describe_loss(given: Path) -> list[str]:
    """Lines that replace the totals of a ledger with a loss. Raises LedgerError and OSError."""
    loss = find_loss(given)
    return [] if loss is None else [loss.describe(), *(f"- {one}" for one in loss.remedies)]


def find_place(given: Path) -> Location | Path:
    """What to pass to `read_spent`. Raises UsageError as `resolve_existing` does."""
    if (site := find_site_ledger(given)) is None:
        return _check_folder(given)
    if site.name != DEFAULT_LEDGER and not file_status.is_dir(site.shared_folder):
        names = ", ".join(one.name for one in location.list_ledgers(site.root))
        unknown = f"the site has no privacy ledger named {site.name}; its ledgers: {names}"
    elif site.part and not (
        file_status.is_dir(site.folder)
        or file_status.is_dir(site.old_folder)
        or file_status.is_dir(given)
    ):
        unknown = f"{given} is not a directory, nor one of the site's ledgers"
    else:
        return site
    raise UsageError("\n".join(describe_loss(given)) or unknown)


def read_after_change(given: Path) -> ledger.Ledger:
    """What was spent in a ledger that a command has just written. Raises UsageError."""
    try:
        known = spent.read_spent(find_place(given))
    except (ledger.LedgerError, OSError) as error:
        raise UsageError(f"your change is saved, but the total cannot be read: {error}") from error
    assert known is not None
    return known


def resolve_existing(given: Path) -> Path:
    """The ledger's folder. Raises UsageError if it is missing, or only contains ledgers."""
    if isinstance(place := find_place(given), Path):
        return place
    ledger.mark_site(place.whole.folder)  # the agent marks a ledger only when it first needs it
    return place.folder


def _check_folder(given: Path) -> Path:
    folder = Path(os.path.abspath(given))
    if _is_out(folder) or (folder.name == "scratch" and _is_run(folder.parent)):
        out = folder if _is_out(folder) else folder.parent
        right = out / "scratch" / "PARTICIPANT" if _is_run(out) else out / "scratch"
        raise UsageError(f"{given} is not a ledger directory; use {right}")
    if not file_status.is_dir(folder):
        raise UsageError(
            f"{given} is not a directory; pass a scratch directory or a site's ledger. At a "
            "new site, start the agent once to create it (without --yes, it runs nothing)"
        )
    return folder


def resolve_for_limit(given: Path, *, is_claim: bool) -> Path:
    """The directory to store a limit in, created if it is a site's new ledger. Raises UsageError if
    no training would read it, unless the user vouches for it as a scratch claim (`is_claim`)."""
    if (site := find_site_ledger(given)) is not None and not site.part:
        ledger.mark_site(site.folder)
    folder = resolve_existing(given)
    has_trained = any(file_status.exists(folder / ledger.FOLDER / n) for n in _WRITTEN_BY_TRAININGS)
    if is_claim or has_trained or folder == Path(SCRATCH_PATH) or ledger.find_site(folder):
        return folder
    if folder.name == "scratch" and _is_unused(folder.parent):
        ledger.mark_site(folder)
        return folder
    if folder.parent.name == "scratch":
        out = folder.parent.parent
        training = RunDir(out).read_training()
        is_waiting = training is None and _is_out(out)  # `fedtrain run` has refused to start
        if (
            _is_unused(out)
            or is_waiting
            or (training is not None and training.spec.party(folder.name))
        ):
            return folder
    raise UsageError(
        f"{given} is not a ledger directory; use a site agent's directory or "
        "scratch/PARTICIPANT in a run directory, or add --claim for a new scratch claim"
    )


_WRITTEN_BY_TRAININGS = (
    ledger.LEDGER_FILE,
    ledger.SHARED_FILE,
    ledger.COUNTS_FILE,
    ledger.UNBOUNDED_FILE,
)


def _is_out(folder: Path) -> bool:
    """Whether an agent or `fedtrain run` keeps its files in the folder."""
    return file_status.is_dir(RunDir(folder).children) and file_status.is_dir(
        RunDir(folder).exchange
    )


def _is_run(folder: Path) -> bool:
    return file_status.exists(folder / "training.yaml")


def _is_unused(folder: Path) -> bool:
    """Whether the folder is being prepared for the first start of an agent or a run."""
    return {path.name for path in folder.iterdir()} <= {"scratch", "key"}
