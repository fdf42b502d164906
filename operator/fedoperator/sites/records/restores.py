"""Notices that a site's folder was restored to before something that its gateway has heard.

The site draws a random token before it reports a result, a refusal or a withdrawal, and the gateway
returns the last one that it has got. A token that the folder lacks is from a future that was lost.
Unlike the log's digest or length, it says nothing about what else has happened at the site.
"""

import contextlib
import hashlib
import secrets
from pathlib import Path

from fedoperator.common.files import write_atomic
from fedoperator.protocol.listing import is_token
from fedoperator.sites.records import account
from fedoperator.sites.records.audit import decisions, log

_TOKENS_FILE, _RESTORE_FILE = "tokens", "restored"
_KEPT_TOKENS = 1000
"""A gateway that is itself restored to before these looks like a restore of the site."""
_SENT_TOKENS = 16


class Tokens:
    """The tokens of the agent in `root`. Methods raise OSError.

    The file is read each time, because a backup may be restored under a running agent.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._heard: str | None = None

    def compare(self, heard: str | None) -> bool:
        """Take the gateway's last token, and return whether it shows a restore."""
        known = self._read()
        is_unknown = heard is not None and heard not in (known or ())
        # A new folder has lost nothing, although the site may have had another one before.
        is_restored = is_unknown and (known is not None or self._has_answers())
        if is_restored:
            write_atomic(self._root / _RESTORE_FILE, str(heard), durable=True)
            log.append(self._root, decisions.RESTORED, {})
        if is_unknown or known is None:
            self._write([*(known or ()), *filter(None, [heard])])
        self._heard = heard
        return is_restored

    def renew(self) -> None:
        self._write([*(self._read() or ()), secrets.token_hex(16)])

    def list_latest(self) -> list[str]:
        """The token that the gateway has, and the newer ones. It takes the last of them only if it
        finds its own among them, so a machine that resumes from a snapshot cannot set it back."""
        known = self._read() or []
        if self._heard not in known:
            return known[-1:]
        first, *newer = known[known.index(self._heard) :]
        return [first, *newer[-_SENT_TOKENS:]]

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
        kept = tokens[-_KEPT_TOKENS:]
        if self._heard in tokens and self._heard not in kept:
            kept.insert(0, str(self._heard))
        write_atomic(self._root / _TOKENS_FILE, "\n".join(kept), durable=True)


def read_last(root: Path) -> str | None:
    """Identifies the last restore that was noticed, here or in a folder with the same ledgers."""
    noticed = []
    for folder in sorted(account.list_sharing(root)):
        with contextlib.suppress(FileNotFoundError):
            noticed.append((folder / _RESTORE_FILE).read_bytes())
    return hashlib.sha256(b" ".join(noticed)).hexdigest()[:16] if noticed else None
