"""Keeps the sites' tokens from one `fedtrain run --listen` to the next; see `records.restores`.

The last token of each agent's folder is in SITE/FOLDER_ID. A site's name or key would not do,
because trainings that share this directory may have the same one for different folders, which
would then seem restored. Their gateways may run at the same time, so nothing is cached.
"""

import logging
from pathlib import Path

from fedoperator.protocol.listing import FOLDER_PREFIX, NEW_FOLDER, is_token
from fedoperator.sites.gateway.site_records import advance_token
from fedoperator.sites.records.restores import read_token
from fedtrain.common.atomic import replace_file

_MAX_FOLDERS = 32
"""The most folders that are kept for one site, which could otherwise fill the disk."""

_log = logging.getLogger(__name__)


class FolderTokens:
    """The tokens in `root`. Methods take the name of an authenticated site and its `TOKENS_HEADER`,
    which may name no folder."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._has_warned = False

    def find(self, site: str, header: str) -> str | None:
        """The token of the agent's folder, or for a new folder the site's newest."""
        folder = _parse_folder(header)
        try:
            if folder == NEW_FOLDER:
                files = self._list_files(site)
                return read_token(files[-1]) if files else None
            return read_token(self._root / site / folder) if is_token(folder) else None
        except OSError as error:
            self._warn(error)
            return None

    def record(self, site: str, header: str) -> None:
        if not is_token(folder := _parse_folder(header)):
            return
        path = self._root / site / folder
        try:
            old = read_token(path)
            new = advance_token(old, header)
            if new is None or new == old:
                return
            if old is None:
                self._make_room(site)
            replace_file(path, new, durable=True)
        except OSError as error:
            self._warn(error)

    def _make_room(self, site: str) -> None:
        (self._root / site).mkdir(parents=True, exist_ok=True)
        (self._root / ".gitignore").write_text("*\n")
        for path in self._list_files(site)[: 1 - _MAX_FOLDERS]:
            path.unlink(missing_ok=True)

    def _list_files(self, site: str) -> list[Path]:
        """The oldest first."""
        files = (path for path in (self._root / site).glob("*") if is_token(path.name))
        return sorted(files, key=lambda path: path.stat().st_mtime_ns)

    def _warn(self, error: OSError) -> None:
        """The training goes on, because its own tokens are also in its --out."""
        if not self._has_warned:
            effect = "a later training may not notice that a site was restored from a backup"
            _log.warning("cannot use %s (%s), so %s", self._root, error.strerror, effect)
        self._has_warned = True


def _parse_folder(header: str) -> str:
    for word in header.split():
        if word.startswith(FOLDER_PREFIX):
            return word.removeprefix(FOLDER_PREFIX)
    return ""
