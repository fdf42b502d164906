"""Moves a site's ledgers out of the folders that scripts can write.

The old files stay as they are. If one changes later, through a restored backup or a pod that
outlived the move, the agent takes over its charges like those of any task.
"""

import contextlib
import hashlib
import json
import shlex
import shutil
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from fedoperator.sites.agent.ledger import charges
from fedoperator.sites.records import nofollow
from fedoperator.sites.records.audit import ledger_changes
from fedoperator.sites.records.ledger import location, task_records, untrusted
from fedoperator.sites.records.ledger.location import Location
from fedoperator.sites.records.results import final_models
from fedtrain.common import atomic, file_status
from fedtrain.privacy import ledger

_SEEN_FILE = "old-files.json"
"""The digests of the old files whose entries a part has, by name."""


def migrate(root: Path) -> bool:
    """Copy all ledgers to their new folder, which appears in one step, unless it exists.

    Returns whether it did. Raises LedgerError and OSError; the old ledgers then still count.
    """
    # Without this mark, the library would copy a participant's scratch into any named ledger.
    ledger.mark_site(Location(root).old_folder)
    if location.is_migrated(root):
        return False
    new = root / f".{location.FOLDER}.new"
    if file_status.exists(new):
        shutil.rmtree(new)
    for old in location.list_ledgers(root):
        ledger.copy_site(old.folder, new / old.name)
        for part in ledger.list_site(new / old.name):
            if found := ledger.read_files(part):
                _write_seen(part, _hash_files(found))
        # A damaged ledger moves too, and stops all work until the owner has repaired it.
        with contextlib.suppress(ledger.LedgerError):
            ledger_changes.record_move(root, old.name, ledger.read(new / old.name))
    atomic.sync_folder(new)
    new.rename(root / location.FOLDER)
    atomic.sync_folder(root)
    return True


def describe_move(root: Path) -> Iterator[str]:
    """What the owner must know after `migrate`; nothing at a new site. Raises OSError."""
    has_old_noise = False
    for one in location.list_ledgers(root):
        moved = f"the privacy ledger in {one.old_folder} has moved to {one.folder}"
        try:
            known = ledger.read(one.folder)
        except ledger.LedgerError as error:
            yield f"{moved}, but cannot be read: {error}"
            continue
        if known.owner_limits or not known.is_new:
            yield f"{moved}. {known.summary()}"
        has_old_noise |= any(part.predictable_lines for part in known.site)
    if has_old_noise and file_status.is_dir(folder := root / final_models.FOLDER):
        yield (
            f"the model cards already in {folder} overstate the guarantee, because that noise was "
            f"predictable; `fedtrain export {shlex.quote(str(folder))}/NAME NEW_FOLDER` writes a "
            "model with a corrected card"
        )


def take_over_changes(root: Path) -> None:
    """Take over what is new in the old folders. Raises LedgerError and OSError."""
    for old in location.list_ledgers(root, old=True):
        top = old.old_folder
        for path in (top, *nofollow.list_folder(top, top)):
            if nofollow.list_folder(top, path / ledger.FOLDER):
                _take_over_part(replace(old, part="" if path == top else path.name))


def _take_over_part(part: Location) -> None:
    try:
        found = untrusted.read_files(part.whole.old_folder, part.old_folder)
        digests, seen = _hash_files(found), _read_seen(part.folder)
        changed = {name: found[name] for name in found if digests[name] != seen.get(name)}
        # Each of these files says what the entries of the others mean.
        if (linked := {ledger.LEDGER_FILE, ledger.SHARED_FILE, ledger.IDS_FILE}) & changed.keys():
            changed |= {name: found[name] for name in found.keys() & linked}
        entries = untrusted.parse(part.old_folder, changed)
    except ledger.LedgerError as error:
        remedy = f"the ledger has moved to {part.folder}, so you can also delete the old file"
        raise ledger.LedgerError(f"{error}; {remedy}") from error
    if changed:
        charges.take_over(part, charges.leave_out(entries, task_records.list_uncharged(part)))
        _write_seen(part.folder, seen | digests)


def _hash_files(found: Mapping[str, bytes]) -> dict[str, str]:
    return {name: hashlib.sha256(content).hexdigest() for name, content in found.items()}


def _read_seen(folder: Path) -> dict[str, str]:
    try:
        return dict(json.loads((folder / ledger.FOLDER / _SEEN_FILE).read_bytes()))
    except FileNotFoundError, ValueError, TypeError:
        return {}  # taking over the same entries again adds nothing


def _write_seen(folder: Path, digests: Mapping[str, str]) -> None:
    atomic.replace_file(folder / ledger.FOLDER / _SEEN_FILE, json.dumps(digests), durable=True)
