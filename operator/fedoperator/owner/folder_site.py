"""A site without Kubernetes, whose owner reads and writes the agent's folder."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from fedoperator.api.consent import Author, ConsentSpec
from fedoperator.common.errors import UsageError
from fedoperator.owner.ledger.commands import build_arguments
from fedoperator.owner.site import KEY_FILE, Site, Snapshot
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import activity_file
from fedoperator.sites.records.audit import authors
from fedoperator.sites.records.consent import yaml_file
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.folder import ConsentFolder
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file
from fedtrain.contract import ROSTER_FILE


class FolderSite(Site):
    """The site whose agent has `out` as its folder."""

    name = "this site"
    folder: RunDir

    def __init__(self, out: Path) -> None:
        self._out = out
        self.folder = RunDir(out.resolve())
        self._consents = ConsentFolder(self.folder.root / "consents")
        self.flags = self._consents.flags

    def read(self, name: str) -> Consent:
        return self._consents.read(name)

    def read_all(self) -> list[Consent]:
        return [consent for consent in self._consents.read_all().values() if consent is not None]

    def take_snapshot(self, wanted: str | None = None) -> Snapshot:
        paths = sorted(self._consents.folder.glob("[!.]*.yaml"))
        chosen = [
            path for path in paths if wanted in (None, path.stem, path.stem.partition(".")[0])
        ]
        if wanted is not None and not chosen:
            names = ", ".join(path.stem for path in paths) or "none"
            raise UsageError(f"{self._out} has no request {wanted[:90]!r}; its requests: {names}")
        files = [yaml_file.load(path) for path in chosen]
        errors = {file.consent.name: file.errors[0] for file in files if file.errors}
        running = activity_file.read(self.folder)
        consents = [
            file.consent.with_status(activity=running.get(file.consent.name)) for file in files
        ]
        return Snapshot(self, consents, errors, running.get(activity_file.WHOLE_SITE))

    def save(self, name: str, spec: ConsentSpec) -> None:
        self._consents.save(name, spec)

    def read_identity(self, consent: Consent) -> tuple[bytes, bytes]:
        key, roster = (_find_identity(consent) / name for name in (KEY_FILE, ROSTER_FILE))
        try:
            return key.read_bytes(), roster.read_bytes() if file_status.exists(roster) else b""
        except OSError as error:
            raise UsageError(f"cannot read {error.filename}: {error.strerror}") from error

    def store_roster(self, consent: Consent, text: str) -> None:
        replace_file(_find_identity(consent) / ROSTER_FILE, text, durable=True, mode=0o600)

    def find_account(self) -> str | None:
        return authors.find_login()

    def run_privacy(self, name: str, words: Sequence[str], author: Author) -> str:
        command = [sys.executable, *build_arguments(self.folder.root, name, words)]
        env = os.environ | {authors.ENV: author.model_dump_json()}
        ran = subprocess.run(command, env=env, capture_output=True, text=True)
        if ran.returncode:
            raise UsageError(ran.stderr.strip().rpartition("\n")[2])
        return ran.stdout


def _find_identity(consent: Consent) -> Path:
    context = consent.status.context
    if context is None or context.identity_folder is None:
        raise UsageError("the roster cannot be checked in a copy, which lacks the site's key")
    return Path(context.identity_folder)
