"""The site folders of the user's account, in `~/.fedtrain`.

NAME-HASH/         a membership: the agent's folder for one name at one gateway
privacy-ledgers/   the ledgers that all memberships share; see `ledger.location`
folders/           a link to each folder in which an agent has run, also with --out
turns/             a ticket for each membership that waits for its turn
"""

import hashlib
import os
import re
import secrets
from contextlib import AbstractContextManager
from pathlib import Path

from fedoperator.common.errors import UsageError
from fedtrain.common import file_status, locks
from fedtrain.common.atomic import replace_file

HOME_ENV = "FEDTRAIN_HOME"
_ID_FILE, _MEMBERSHIP_FILE, _FOLDERS = "account", "membership", "folders"
_MEMBERSHIP_NAME = re.compile(r".+-[0-9a-f]{8}")


def find_home() -> Path:
    """The place is not taken from XDG_STATE_HOME, which a service often lacks and a shell has."""
    return Path(os.environ.get(HOME_ENV) or os.path.expanduser("~/.fedtrain"))


def is_membership(root: Path) -> bool:
    return file_status.exists(root / _MEMBERSHIP_FILE)


def is_home(folder: Path) -> bool:
    return file_status.is_file(folder / _ID_FILE)


def list_memberships(home: Path) -> list[Path]:
    """Raises OSError if one may be hidden, because its tasks may have spent from the limit."""
    if not file_status.is_dir(home):
        return []
    memberships = []
    for name in sorted(os.listdir(home)):
        try:
            if is_membership(home / name):
                os.listdir(home / name)  # a glob would skip its tasks in silence
                memberships.append(home / name)
        except PermissionError:
            # Other folders, such as a volume's lost+found, need not be readable.
            if _MEMBERSHIP_NAME.fullmatch(name):
                raise
    return memberships


def list_sharing(root: Path) -> list[Path]:
    """The agents' folders that share their ledgers with `root`, which comes first. Raises
    OSError."""
    if not is_membership(root):
        return [root]
    root = root.resolve()
    return [root, *(other for other in list_memberships(root.parent) if other != root)]


def name_membership(name: str, url: str) -> str:
    return f"{name}-{hashlib.sha256(url.rstrip('/').encode()).hexdigest()[:8]}"


def create_membership(name: str, url: str) -> Path:
    """The folder of the site `name` at a gateway, which may exist already. Raises UsageError."""
    home = find_home()
    root = home / name_membership(name, url)
    try:
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        with lock(home):
            if not file_status.exists(home / _ID_FILE):
                replace_file(home / _ID_FILE, secrets.token_hex(16), durable=True)
            root.mkdir(mode=0o700, exist_ok=True)
            if not is_membership(root):
                replace_file(root / _MEMBERSHIP_FILE, _describe_place(root), durable=True)
    except OSError as error:
        remedy = f"set ${HOME_ENV} to a folder that you can write"
        raise UsageError(f"cannot create {root}: {error.strerror}; {remedy}") from error
    return root


def lock(home: Path) -> AbstractContextManager[bool]:
    """Keep the account's other agents from starting, and from beginning a private task."""
    return locks.hold_lock(home / ".lock")


def check_place(root: Path) -> None:
    """Raise UsageError if a membership is no longer beside its ledgers, whose limit it would then
    escape. `root` has no links."""
    if not is_membership(root):
        return
    try:
        if (root / _MEMBERSHIP_FILE).read_text() == _describe_place(root):
            return
    except FileNotFoundError:
        pass  # the parent is not an account's folder
    raise UsageError(
        f"{root} shares its privacy ledger with the other sites of an account, so it cannot be "
        f"moved, renamed or linked by itself; put it back, or move the whole of {find_home()}"
    )


def _describe_place(root: Path) -> str:
    return f"{(root.parent / _ID_FILE).read_text()} {root.name}\n"


def register(root: Path) -> None:
    """Remember an agent's folder for `list_known`. Raises OSError."""
    home = find_home()
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    (home / _FOLDERS).mkdir(exist_ok=True)
    link = home / _FOLDERS / hashlib.sha256(bytes(root)).hexdigest()[:16]
    if not file_status.is_symlink(link):
        link.symlink_to(root)


def list_known() -> list[Path]:
    """The folders in which an agent of this account has run, and that still exist."""
    links = (find_home() / _FOLDERS).glob("*")
    return sorted({link.resolve() for link in links if os.path.isdir(link)})
