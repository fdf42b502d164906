"""Reads what was spent, for every command and page that shows it.

A task charges its own copy of the ledger, which the agent takes over only after the task has ended.
So the ledger alone lacks the steps of a running task, and of one whose agent was killed. The
agent's own checks don't use this module, because no result may leave on a charge in a copy.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from fedoperator.sites.records import account
from fedoperator.sites.records.ledger import charged_data, location, task_records, untrusted
from fedoperator.sites.records.ledger.location import Location
from fedoperator.sites.records.ledger.task_records import TaskRecord
from fedtrain.common import file_status
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, LedgerError
from fedtrain.privacy.ledger import files as ledger_files
from fedtrain.privacy.ledger import members as ledger_members

FOLDERS = (location.COPIES_FOLDER, location.FOLDER)
FILES = (
    *task_records.FILES,
    ledger_files.CHARGES_FIRST_FILE,
    ledger_files.SITE_FILE,
    *ledger.FILES,
)
"""What `read_spent` needs of an agent's folder, in the order in which to copy it."""

_RETRIES = 3


def read_spent(place: Location | Path) -> Ledger | None:
    """A site's ledger with the charges in its open copies, or the ledger in a folder of no agent.

    Returns None if there is no ledger, which does not mean that nothing was spent. Raises
    LedgerError and OSError if any part cannot be read.
    """
    if isinstance(place, Path):
        return _read_without_agent(place)
    # The copies come first, because the agent deletes one only once the ledger has its charges.
    copies = list(_read_open_copies(place))
    exists = file_status.is_dir(place.shared_folder)
    if not exists and not copies:
        return None
    if exists and not account.is_membership(place.root):
        ledger.mark_site(place.whole.folder)  # otherwise its parts would not add up
    known = ledger.read(place.folder)
    parts = {one.folder.resolve(): one for one in known.site}
    for copy in copies:
        folder = copy.folder.resolve()
        parts[folder] = parts.get(folder, Ledger(folder=folder)).with_charges(copy)
    own, *others = parts.values()
    whole = replace(own, others=tuple(others))
    if whole.is_new and not whole.owner_limits and _has_lost_ledgers(place.root):
        return None
    return charged_data.add_linked(whole, place)


def read_all(root: Path) -> dict[str, Ledger]:
    """`read_spent` for each ledger that the agent in `root` has, by name."""
    found = {place.name: read_spent(place) for place in location.list_ledgers(root)}
    return {name: known for name, known in found.items() if known is not None}


def _has_lost_ledgers(root: Path) -> bool:
    """Whether only the old folders are left of a site that an agent has migrated."""
    return not location.is_migrated(root) and file_status.is_dir(root / location.COPIES_FOLDER)


def _read_without_agent(folder: Path) -> Ledger | None:
    members = ledger_files.list_members(folder)  # each of them sees the whole account
    known = ledger.read(members[0] if members else folder)
    has_ledger = not known.is_new or known.owner_limits or ledger.find_site(known.folder)
    return known if has_ledger else None


def _read_open_copies(place: Location) -> Iterator[Ledger]:
    """The tasks' charges in all memberships, each named as `place` sees the task's part."""
    own, *others = account.list_sharing(place.root)
    for root in (own, *others):
        for record in task_records.read_all(root):
            if record.ledger_name != place.name or record.reason:
                continue
            copy = _read_changing_copy(root, record)
            latest = task_records.read(root, record.id)
            if copy.is_new or latest is None or latest.reason:  # it may be half deleted by now
                continue
            if root == own:
                yield replace(copy, folder=record.locate(root).folder)
            else:
                name = ledger_members.name_part(root.name, record.part)
                yield ledger_members.rename(copy, root.name, place.shared_folder / name)


def _read_changing_copy(root: Path, record: TaskRecord) -> Ledger:
    """A file looks damaged if its task replaces it just as it is opened, so try again."""
    for _ in range(_RETRIES):
        with contextlib.suppress(LedgerError):
            return _read_copy(root, record)
    try:
        return _read_copy(root, record)
    except LedgerError as error:
        unknown = f"what {record.title} has spent is unknown until its agent has ended that task"
        raise LedgerError(f"{unknown} ({error})") from error


def _read_copy(root: Path, record: TaskRecord) -> Ledger:
    folder = record.locate_copy(root) / record.part
    found = untrusted.parse(folder, untrusted.read_files(root, folder))
    if record.is_probe or untrusted.charges_first(root, folder):
        return untrusted.drop_unconfirmed(found, record.key)
    return found
