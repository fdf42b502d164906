"""Notices that a site's folder was restored to before something that its gateway has heard.

The site draws a random token for each result, refusal, withdrawal, readiness probe and change of a
consent, and the gateway returns the last one that it has got. If the folder lacks that token, it
is older than what the gateway has heard. Unlike the log's digest or length, a token says nothing
about what has happened at the site.
"""

import contextlib
import enum
import hashlib
import secrets
from collections.abc import Callable, Iterable
from pathlib import Path

from fedoperator.protocol.listing import FOLDER_PREFIX, NEW_FOLDER, is_token
from fedoperator.sites.records import account
from fedoperator.sites.records.audit import decisions, log
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file

_TOKENS_FILE, _ID_FILE, _RESTORE_FILE = "tokens", "folder-id", "restored"
_OTHER_FOLDER_FILE = "other-folder"
_CLOSED_FILE = "closed-trainings"
_CLOSING_FILE = "closing-trainings"
"""Exists from a noticed restore until the folder's agent has closed the trainings that it knows."""
_SENT_TOKENS = 16


class Loss(enum.Enum):
    """What an unknown token shows."""

    RESTORED = "this folder has lost a part of its records"
    OTHER_FOLDER = "this folder is new, but the site has had another one"


class Tokens:
    """The tokens of the agent in `root`. Methods raise OSError.

    The file is read each time, because a backup may be restored under a running agent. It keeps
    all tokens, because a coordinator may resume a training of any age.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._id: str | None = None
        self._heard: list[str] = []

    def identify(self) -> str:
        """The word by which a coordinator finds this folder's token in its later trainings."""
        self._id = self._id or read_token(self._root / _ID_FILE)
        return f"{FOLDER_PREFIX}{self._id or NEW_FOLDER}"

    def compare(self, token: str | None, folder_token: str | None = None) -> Loss | None:
        """Take the two tokens of a `Listing`, and return what they show, if anything."""
        stored = self._read()
        known, loss = stored or [], None
        if follows_other_folder(self._root) and self._has_answers():
            (self._root / _OTHER_FOLDER_FILE).unlink()
        # Without an id, the gateway could go only by the site's name, which another site may have
        # too. But a folder with answers must be taken for a backup.
        if self._id is None and folder_token is not None and not self._has_answers():
            loss = None if folder_token in known else Loss.OTHER_FOLDER
            folder_token = None
        heard = [one for one in dict.fromkeys([token, folder_token]) if one is not None]
        unknown = [one for one in heard if one not in known]
        if unknown and stored is None and not self._has_answers():
            loss = Loss.OTHER_FOLDER
        elif unknown:
            loss = Loss.RESTORED
            for folder in account.list_sharing(self._root):
                replace_file(folder / _CLOSING_FILE, "", durable=True)
            replace_file(self._root / _RESTORE_FILE, unknown[-1], durable=True)
            log.append(self._root, decisions.RESTORED, {})
        if loss is Loss.OTHER_FOLDER:
            replace_file(self._root / _OTHER_FOLDER_FILE, "", durable=True)
        if unknown or stored is None:
            self._write([*known, *unknown])
        self._store_id()
        # If the gateway has no token yet, it takes the newest with the next request.
        self._heard = heard or known[-1:]
        return loss

    def renew(self) -> None:
        self._write([*(self._read() or ()), secrets.token_hex(16)])

    def list_latest(self) -> list[str]:
        """The tokens that the gateway has, and the newer ones. It takes the last of them only if it
        finds its own among them, so a machine that resumes from a snapshot cannot set it back."""
        known = self._read() or []
        places = sorted(known.index(one) for one in self._heard if one in known)
        if not places:
            return known[-_SENT_TOKENS:]
        latest = known[places[0] :][-_SENT_TOKENS:]
        return [known[place] for place in places if known[place] not in latest] + latest

    def _store_id(self) -> None:
        stored = read_token(self._root / _ID_FILE)
        own = self._id or stored or secrets.token_hex(16)
        if own != stored:
            replace_file(self._root / _ID_FILE, own, durable=True)
        self._id = own

    def _has_answers(self) -> bool:
        has_log = log.read_head(self._root) != log.START
        return has_log and bool(decisions.find_latest(log.read_entries(self._root)))

    def _read(self) -> list[str] | None:
        try:
            words = (self._root / _TOKENS_FILE).read_text(errors="replace").split()
        except FileNotFoundError:
            return None
        return [word for word in words if is_token(word)]

    def _write(self, tokens: list[str]) -> None:
        replace_file(self._root / _TOKENS_FILE, "\n".join(tokens), durable=True)


def read_last(root: Path) -> str | None:
    """Identifies the last restore that was noticed, here or in a folder with the same ledgers."""
    noticed = []
    for folder in sorted(account.list_sharing(root)):
        with contextlib.suppress(FileNotFoundError):
            noticed.append((folder / _RESTORE_FILE).read_bytes())
    return hashlib.sha256(b" ".join(noticed)).hexdigest()[:16] if noticed else None


def close_trainings(root: Path, list_known: Callable[[], Iterable[str]]) -> set[str]:
    """Close the known trainings once after each restore, and return the uids of all that were ever
    closed. Raises OSError."""
    closed = _read_closed(root)
    if file_status.exists(root / _CLOSING_FILE):
        closed.update(list_known())
        replace_file(root / _CLOSED_FILE, "\n".join(sorted(closed)), durable=True)
        (root / _CLOSING_FILE).unlink()
    return closed


def is_closed(root: Path, uid: str) -> bool:
    """Whether the site may have forgotten sums that it opened in a training. Raises OSError."""
    return file_status.exists(root / _CLOSING_FILE) or uid in _read_closed(root)


def _read_closed(root: Path) -> set[str]:
    try:
        return set((root / _CLOSED_FILE).read_text(errors="replace").split())
    except FileNotFoundError:
        return set()


def follows_other_folder(root: Path) -> bool:
    """Whether the site has had another folder, and its owner has answered nothing in this one."""
    return file_status.exists(root / _OTHER_FOLDER_FILE)


def read_token(path: Path) -> str | None:
    """The token in a file, or None if that is missing or damaged."""
    try:
        text = path.read_text(errors="replace").strip()
    except FileNotFoundError:
        return None
    return text if is_token(text) else None
