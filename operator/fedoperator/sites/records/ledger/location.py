"""Where a site's privacy ledgers are, in the agent's folder.

    privacy-ledgers/NAME/       the ledger NAME, with a subfolder (part) for each participant
    ledger-copies/TASK/NAME/    its copy for one task, which is all that a pod mounts
    scratch/, ledgers/NAME/     the default and the named ledgers until the agent has moved them

A membership of the account has its ledgers beside its folder, in `privacy-ledgers/NAME/ID.member/`.
The limit in `privacy-ledgers/NAME/` then applies to all memberships together.

A ledger's old folder holds it until an agent has migrated the site, and still names it afterwards.
"""

import re
from dataclasses import dataclass
from pathlib import Path

from fedoperator.api.base import NAME_PATTERN
from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.sites.records import account
from fedtrain.common import file_status
from fedtrain.privacy.ledger import MEMBER_SUFFIX
from fedtrain.privacy.ledger.files import list_folders

FOLDER = "privacy-ledgers"
COPIES_FOLDER = "ledger-copies"
_OLD_DEFAULT_FOLDER, _OLD_NAMED_FOLDER = "scratch", "ledgers"


@dataclass(frozen=True, slots=True)
class Location:
    """The ledger `name` of the agent in `root`, or one `part` of it."""

    root: Path
    name: str = DEFAULT_LEDGER
    part: str = ""

    @property
    def folder(self) -> Path:
        """Where the entries are now."""
        if account.is_membership(self.root):
            return self.shared_folder / f"{self.root.resolve().name}{MEMBER_SUFFIX}" / self.part
        if is_migrated(self.root):
            return self.root / FOLDER / self.name / self.part
        return self.old_folder

    @property
    def shared_folder(self) -> Path:
        """Where the limit for the whole ledger is."""
        if account.is_membership(self.root):
            return _find_parent(self.root) / self.name
        return self.whole.folder

    @property
    def old_folder(self) -> Path:
        if self.name == DEFAULT_LEDGER:
            return self.root / _OLD_DEFAULT_FOLDER / self.part
        return self.root / _OLD_NAMED_FOLDER / self.name / self.part

    @property
    def whole(self) -> Location:
        return Location(self.root, self.name)


def is_migrated(root: Path) -> bool:
    return file_status.is_dir(root / FOLDER) or account.is_membership(root)


def _find_parent(root: Path) -> Path:
    return (root.resolve().parent if account.is_membership(root) else root) / FOLDER


def list_ledgers(root: Path, *, old: bool = False) -> list[Location]:
    """The site's ledgers, the default one first; with `old`, those in the old folders. Raises
    OSError."""
    parent = _find_parent(root) if is_migrated(root) and not old else root / _OLD_NAMED_FOLDER
    named = {path.name for path in list_folders(parent)} - {DEFAULT_LEDGER}
    return [Location(root, name) for name in (DEFAULT_LEDGER, *sorted(named))]


def parse_shared(folder: Path) -> tuple[Path, str | None] | None:
    """The account's folder that an absolute path belongs to, and the ledger that it names, if any.
    A path that belongs to one membership is left to `parse`."""
    parent, name = folder.parent, folder.name
    if account.is_home(folder):
        return folder, None
    if name in (FOLDER, _OLD_DEFAULT_FOLDER) and account.is_home(parent):
        return parent, None if name == FOLDER else DEFAULT_LEDGER
    is_named = parent.name in (FOLDER, _OLD_NAMED_FOLDER) and re.fullmatch(NAME_PATTERN, name)
    return (parent.parent, name) if is_named and account.is_home(parent.parent) else None


def parse(folder: Path) -> Location | None:
    """The ledger or part that an absolute path names in an agent's folder, if any. The path may be
    that of a task's copy, which the messages of scripts quote."""
    for whole, part in ((folder, ""), (folder.parent, folder.name)):
        parent, name = whole.parent, whole.name
        candidates = [Location(parent, DEFAULT_LEDGER, part)] if name == _OLD_DEFAULT_FOLDER else []
        if re.fullmatch(NAME_PATTERN, name):
            if parent.name == FOLDER or (
                parent.name == _OLD_NAMED_FOLDER and name != DEFAULT_LEDGER
            ):
                candidates.append(Location(parent.parent, name, part))
            if parent.parent.name == COPIES_FOLDER:
                candidates.append(Location(parent.parent.parent, name, part))
        if name.endswith(MEMBER_SUFFIX) and parent.parent.name == FOLDER:
            root = parent.parent.parent / name.removesuffix(MEMBER_SUFFIX)
            candidates.append(Location(root, parent.name, part))
        for found in candidates:
            if all(
                file_status.is_dir(found.root / one) for one in ("children", "exchange", "sent")
            ):
                return found
    return None
