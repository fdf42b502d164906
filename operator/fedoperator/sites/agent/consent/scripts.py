"""Checks the scripts on a machine against the digests in a consent's allow.scripts."""

import itertools
import os
from dataclasses import dataclass, field
from pathlib import Path

from fedoperator.api.consent import Permissions, SiteSettings
from fedoperator.common.formatting import truncate
from fedoperator.sites.script_digests import Scripts, ScriptScanner
from fedtrain.contract import DATA_ENV

SCRIPTS_CHANGED = "scripts: the site's files have changed since the owner's consent"
"""All that the coordinator learns about a change, because the names of files stay at the site."""

_MAX_CHANGES = 20


@dataclass(frozen=True, slots=True)
class SiteScripts:
    """The scripts of an agent with `folder` as --scripts and `out` as --out."""

    folder: Path
    out: Path
    _scanner: ScriptScanner = field(default_factory=ScriptScanner)

    def find_folder(self, give: SiteSettings) -> Path:
        """The working directory of a consent's command."""
        return self.folder if give.folder is None else Path(give.folder).resolve()

    def scan(self, request: Permissions, give: SiteSettings) -> Scripts:
        """The scripts that the command of `request` would run now."""
        folder = self.find_folder(give)
        # The coordinator's DATA must not count here, or it could take code out of the consent.
        own = (give.env.get(DATA_ENV, os.environ.get(DATA_ENV)), give.base_folder)
        excluded = [self.out, *(folder / path for path in own if path)]
        return self._scanner.scan(folder, [*request.command, *request.args], excluded)

    def find_changes(self, allow: Permissions, give: SiteSettings) -> list[str]:
        """Why `allow` no longer covers the scripts, or nothing. Only the first message may leave
        the site."""
        if allow.scripts is None:
            return []
        folder, found = self.find_folder(give), self.scan(allow, give)
        changes = self._scanner.find_changes(folder, allow.scripts, found)
        named = [truncate(change, 500) for change in itertools.islice(changes, _MAX_CHANGES)]
        return [SCRIPTS_CHANGED, *named] if named else []
