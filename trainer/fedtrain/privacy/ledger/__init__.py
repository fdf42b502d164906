"""The privacy ledger: what all trainings have revealed about an owner's people, and the limit.

Each participant has a ledger in a folder, usually its scratch volume:

    privacy/ledger.json      a line for each attempt that may have taken a step
    privacy/shared.json      each update with shared noise; ledger.json gets a line for each round
    privacy/ids.json         a random id for each entry of those two files, and how far it got
    privacy/noise.json       the attempts in ledger.json whose noise was cryptographically secure
    privacy/counts.json      the noisy count of people of each training
    privacy/unbounded.json   trainings that worked, or may work, without a privacy budget
    privacy/limit.json       the owner's limit for all trainings together
    privacy/copied.json      exists if that limit is only a copy from another ledger

At a site, these folders are the subfolders of one folder, which `mark_site` marks. A training's
budget counts for each participant, but a limit counts for the site: all ledgers add up, and every
limit in any of them applies. So the name of a participant does not decide what is left. The
sites of one account add up in the same way; see `members`.

Everything is written before others can see it, so after a crash the ledger may count something that
nobody saw, but never misses anything. Trainer images of earlier versions may share the folder and
refuse unknown fields, so each file keeps its format and new facts get a file of their own. This
module needs no packages, because the command line and the agent of a site import it, too.
"""

import dataclasses
import functools
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from fedtrain.common import file_status
from fedtrain.privacy.accounting import format_epsilon
from fedtrain.privacy.ledger import files as ledger_files
from fedtrain.privacy.ledger import ids as ledger_ids
from fedtrain.privacy.ledger import members as ledger_members
from fedtrain.privacy.ledger import shared as ledger_shared
from fedtrain.privacy.ledger.entries import (
    Attempt,
    LedgerLine,
    Limit,
    PatientCount,
    SharedUpdate,
    UnboundedTraining,
)
from fedtrain.privacy.ledger.errors import BudgetChangedError, BudgetSpentError, SharedNoiseError
from fedtrain.privacy.ledger.files import (
    COPIED_FILE,
    COUNTS_FILE,
    FILES,
    FOLDER,
    IDS_FILE,
    LEDGER_FILE,
    LIMIT_FILE,
    MEMBER_SUFFIX,
    NOISE_FILE,
    SHARED_FILE,
    SIZE_LIMIT,
    UNBOUNDED_FILE,
    LedgerError,
    find_site,
    list_site,
    mark_site,
    read_files,
)
from fedtrain.privacy.ledger.state import Ledger, unite

__all__ = [
    "COUNTS_FILE",
    "FILES",
    "FOLDER",
    "IDS_FILE",
    "LEDGER_FILE",
    "LIMIT_FILE",
    "MEMBER_SUFFIX",
    "SHARED_FILE",
    "SIZE_LIMIT",
    "UNBOUNDED_FILE",
    "Attempt",
    "BudgetChangedError",
    "BudgetSpentError",
    "Ledger",
    "LedgerError",
    "LedgerLine",
    "Limit",
    "PatientCount",
    "SharedNoiseError",
    "SharedUpdate",
    "UnboundedTraining",
    "copy_site",
    "find_site",
    "format_epsilon",
    "has_copied_limit",
    "import_entries",
    "list_site",
    "mark_limit_as_copied",
    "mark_site",
    "parse",
    "read",
    "read_files",
    "record",
    "set_limit",
    "update",
]


def read(folder: Path) -> Ledger:
    """Read the ledger in `folder` and, if it belongs to a site, the site's other ledgers.

    Raises LedgerError if a file is damaged, and OSError if a file or folder cannot be read.
    """
    return _add_others(_read_folder(folder))


def update(folder: Path, decide: Callable[[Ledger], Ledger]) -> Ledger:
    """Replace the entries in `folder` by those that `decide` returns; return the new ledger.

    Nobody else can change a ledger of the site between the reading and the writing, so two
    processes cannot pass a limit together. If `decide` raises, nothing is written. Raises
    LedgerError, and OSError, after which the ledger may contain the change.
    """
    with ledger_files.locked(folder):
        files = read_files(folder)
        stored = _parse_stored(folder, files)
        old = _add_others(_interpret(stored, files))
        new = decide(old)
        ids = {"lines": ledger_ids.list_rows(new.lines), "shared": ledger_ids.list_rows(new.shared)}
        if ids != _parse_ids(files):  # first, so that after a crash no update passes for another
            ledger_files.write_document(folder, IDS_FILE, ids)
        rounds = (charge.line for charge in ledger_shared.list_charges(new.shared))
        for name, before, after in (
            (COUNTS_FILE, old.counts, new.counts),
            (SHARED_FILE, old.shared, new.shared),  # after a crash, no line passes for local noise
            (LEDGER_FILE, stored.lines, unite(stored.lines, (*new.lines, *rounds))),
            (NOISE_FILE, old.secure, new.secure),  # after a crash, no line passes for secure
            (UNBOUNDED_FILE, old.unbounded, new.unbounded),
        ):
            if after != before:
                ledger_files.write_document(
                    folder, name, {"lines": [ledger_ids.to_released(entry) for entry in after]}
                )
        if new.own_limit is not None and new.own_limit != old.own_limit:
            ledger_files.write_document(folder, LIMIT_FILE, dataclasses.asdict(new.own_limit))
    return new


def record(folder: Path, line: LedgerLine) -> Ledger:
    """Add a line to the ledger and flush it to the disk; see `Ledger.with_line` and `update`."""
    return update(folder, lambda known: known.with_line(line))


def set_limit(folder: Path, epsilon: float, delta: float) -> None:
    """Set the largest epsilon that all trainings may spend together, also over a damaged limit.

    Raises ValueError if `epsilon` or `delta` is out of range, and OSError.
    """
    limit = Limit(epsilon=float(epsilon), delta=float(delta))
    with ledger_files.locked(folder):
        ledger_files.write_document(folder, LIMIT_FILE, dataclasses.asdict(limit))
        ledger_files.remove_document(folder, COPIED_FILE)


def mark_limit_as_copied(folder: Path) -> None:
    """Note that any limit in `folder` is another ledger's, until `set_limit`. Raises OSError."""
    with ledger_files.locked(folder):
        ledger_files.write_document(folder, COPIED_FILE, {})


def has_copied_limit(folder: Path) -> bool:
    """Whether `mark_limit_as_copied` still holds. Raises OSError."""
    return file_status.exists(folder / FOLDER / COPIED_FILE)


def import_entries(source: Path, folder: Path) -> None:
    """Copy to the ledger in `folder` the charges in `source`, and keep within both limits.

    A site cannot see the ledger on a scratch claim unless a pod copies it. `source` stays as it is,
    and copying twice adds nothing. A `source` that belongs to a site, as on a machine, counts there
    already, and may be about other patients. Raises LedgerError and OSError.
    """
    if source.resolve() == folder.resolve() or find_site(source) is not None:
        return
    found = _read_folder(source)
    if found.is_new and found.own_limit is None:
        return

    def add_entries(known: Ledger) -> Ledger:
        limit = known.own_limit or found.own_limit
        if limit is not None and found.own_limit is not None:
            limit = limit.tighten(found.own_limit)
        return replace(known.with_charges(found), own_limit=limit)

    update(folder, add_entries)


def copy_site(source: Path, target: Path, own: str = "", more: Iterable[Ledger] = ()) -> None:
    """Copy all that counts towards a site's limit to a new folder, in which every version finds it.
    The subfolder `own` is created even if it has no ledger, and `more` are parts from elsewhere
    that count too. Raises LedgerError and OSError."""
    ledger_files.copy_site(source, target, own)
    for number, part in enumerate((*_read_account(source), *more)):
        _write_new(target / f"other.{number}", ledger_members.conceal(part))


def _write_new(folder: Path, entries: Ledger) -> None:
    update(folder, lambda _: entries)


def parse(folder: Path, files: Mapping[str, bytes]) -> Ledger:
    """The ledger whose `files`, by name, were read in `folder`. Raises LedgerError."""
    return _interpret(_parse_stored(folder, files), files)


def _interpret(stored: Ledger, files: Mapping[str, bytes]) -> Ledger:
    """The ledger with its ids, and without the lines that only repeat its shared rounds."""
    with ledger_files.parse_errors(stored.folder, IDS_FILE):
        ids = _parse_ids(files)
        shared = ledger_ids.attach(stored.shared, ids["shared"])
        repeated = Counter(charge.line for charge in ledger_shared.list_charges(shared))
        kept = []
        for line in stored.lines:
            repeated[line] -= 1
            if repeated[line] < 0:
                kept.append(line)
        return replace(stored, lines=ledger_ids.attach(kept, ids["lines"]), shared=shared)


def _parse_ids(files: Mapping[str, bytes]) -> dict[str, Any]:
    if IDS_FILE not in files:
        return {"lines": [], "shared": []}
    return ledger_files.parse_document(files[IDS_FILE])


def _add_others(own: Ledger) -> Ledger:
    site = find_site(own.folder)
    if site is None:
        return own
    folders = {site, *(path.resolve() for path in ledger_files.list_folders(site))}
    others = sorted(folders - {own.folder.resolve()})
    return replace(own, others=(*map(_read_folder, others), *_read_account(site)))


def _read_account(site: Path) -> list[Ledger]:
    """The limit that a site shares with others, and the parts of those sites."""
    if (account := ledger_files.find_account(site)) is None:
        return []
    found = [_read_folder(account)]
    for other in ledger_files.list_members(account):
        if other.name == site.name:
            continue
        member = other.name.removesuffix(MEMBER_SUFFIX)
        for folder in list_site(other):
            name = ledger_members.name_part(member, "" if folder == other else folder.name)
            found.append(_rename(_read_folder(folder), member, account / name))
    return found


def _rename(part: Ledger, member: str, folder: Path) -> Ledger:
    """`ledger_members.rename`, which is repeated only if the part has been parsed again."""
    cell = _find_last_renamed(part.folder)
    if (last := cell[0]) is None or last[0] is not part:
        cell[0] = last = part, ledger_members.rename(part, member, folder)
    return last[1]


@functools.lru_cache(maxsize=64)
def _find_last_renamed(_folder: Path) -> list[tuple[Ledger, Ledger] | None]:
    return [None]


def _parse_stored(folder: Path, files: Mapping[str, bytes]) -> Ledger:
    own_limit = None
    if LIMIT_FILE in files:
        with ledger_files.parse_errors(folder, LIMIT_FILE):
            own_limit = Limit(**ledger_files.parse_document(files[LIMIT_FILE]))
    return Ledger(
        folder=folder,
        lines=ledger_files.parse_entries(folder, files, LEDGER_FILE, LedgerLine),
        secure=ledger_files.parse_entries(folder, files, NOISE_FILE, Attempt),
        shared=ledger_files.parse_entries(folder, files, SHARED_FILE, SharedUpdate),
        counts=ledger_files.parse_entries(folder, files, COUNTS_FILE, PatientCount),
        unbounded=ledger_files.parse_entries(folder, files, UNBOUNDED_FILE, UnboundedTraining),
        own_limit=own_limit,
    )


def _read_folder(folder: Path) -> Ledger:
    """A site's agent reads its ledgers many times for each task, so the files are parsed again only
    if their bytes have changed."""
    files, cell = read_files(folder), _find_last_parsed(folder)
    if (last := cell[0]) is None or last[0] != files:
        cell[0] = last = files, parse(folder, files)
    return last[1]


@functools.lru_cache(maxsize=64)
def _find_last_parsed(_folder: Path) -> list[tuple[Mapping[str, bytes], Ledger] | None]:
    """A cell for a folder's files and their ledger, so that only the latest version is kept."""
    return [None]
