"""Reads and saves the consents of a site without Kubernetes."""

import shlex
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.sites.records.consent import yaml_file
from fedoperator.sites.records.consent.coverage import NO_REQUESTS, Consent
from fedoperator.sites.records.consent.script_copies import ScriptCopies
from fedoperator.sites.records.consent.yaml_file import ConsentFile

EDIT_GRACE = 2.0
"""Seconds until a file counts as deleted or invalid, because editors save in several steps."""


@dataclass(slots=True)
class ConsentFolder:
    """The consent files in `folder`, which is created for the first request.

    Args:
        site: The site's name in prompts.
        log: Prints a line for the owner.
        _copied: The digests of each consent whose scripts have been copied.
    """

    folder: Path
    site: str = "this site"
    log: Callable[[str], None] = print
    _files: dict[str, ConsentFile] = field(default_factory=dict)
    _broken_since: dict[str, float] = field(default_factory=dict)
    _copied: dict[str, dict[str, str]] = field(default_factory=dict)

    @property
    def flags(self) -> str:
        """The options that select this site in a command."""
        out, here = self.folder.parent, Path.cwd()
        shown = out.relative_to(here) if out.is_relative_to(here) else out
        return f"--out {shlex.quote(str(shown))}"

    def read_all(self) -> dict[str, Consent | None]:
        names = {path.stem for path in self.folder.glob("[!.]*.yaml")} | self._files.keys()
        files = {name: self._load_stable(name) for name in sorted(names)}
        return {
            name: None if file.errors else file.consent
            for name, file in files.items()
            if file.version is not None
        }

    def read(self, name: str) -> Consent:
        """Read a consent. Raises UsageError if its file is missing or invalid."""
        found = yaml_file.load(self._path(name))
        if found.version is None:
            names = ", ".join(sorted(path.stem for path in self.folder.glob("*.yaml")))
            raise UsageError(
                f"{self.folder} has no request {name[:90]!r}; its requests: {names or NO_REQUESTS}"
            )
        if found.errors:
            raise UsageError("\n".join(found.errors))
        return found.consent

    def save(self, name: str, spec: ConsentSpec) -> None:
        """Write the owner's answer. Raises UsageError if the file is invalid."""
        yaml_file.update(self._path(name), spec=spec)
        context = yaml_file.load(self._path(name)).consent.status.context
        if context is not None and context.scripts_folder:
            self._copy_scripts(name, spec.allow, Path(context.scripts_folder))

    def _copy_scripts(self, name: str, allow: Permissions | None, folder: Path) -> None:
        """Keep copies of the allowed scripts. The consent is valid without them."""
        digests = (allow and allow.scripts) or {}
        if self._copied.get(name, {}) == digests:
            return
        self._copied[name], copies = digests, ScriptCopies(self.folder.parent)
        files = [yaml_file.load(path) for path in self.folder.glob("[!.]*.yaml")]
        allowed = [one for file in files if (one := file.consent.spec.allow)]
        try:
            if all(file.is_usable for file in files):
                copies.remove_others([d for one in allowed for d in (one.scripts or {}).values()])
            copies.keep(folder, digests)
        except OSError as error:
            self.log(escape.line(f"cannot keep a copy of the scripts of {name}: {error}"))

    def _path(self, name: str) -> Path:
        return self.folder / f"{name}.yaml"

    def _load_stable(self, name: str) -> ConsentFile:
        """The consent's file as it is now, or as it was before an editor began to replace it."""
        cached = self._files.get(name)
        found = yaml_file.load(self._path(name), cached)
        if cached is not None and cached.is_usable and not found.is_usable:
            since = self._broken_since.setdefault(name, time.monotonic())
            if time.monotonic() - since < EDIT_GRACE:
                return cached
        self._broken_since.pop(name, None)
        self._files[name] = found
        return found
