"""Builds and reads the audit logs of test sites."""

from pathlib import Path
from typing import Any

from fedoperator.cli.main import main
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.audit_recorder import AuditRecorder
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.restores import Tokens


class Site:
    """The consents and the recorder of an agent without Kubernetes, and what it has printed."""

    def __init__(self, root: Path) -> None:
        self.root, self.said = root, list[str]()
        self.file = root / log.FOLDER / log.LOG_FILE
        self.restart()

    def restart(self) -> None:
        self.consents = FileConsentStore(self.root / "consents")
        self.recorder = AuditRecorder(
            RunDir(self.root), self.consents, self.said.append, Tokens(self.root).renew
        )

    def poll(self) -> None:
        self.recorder.poll(())


def read_events(root: Path) -> list[str]:
    return [entry["event"] for entry in log.read_entries(root)]


def read_entries(root: Path, event: str) -> list[dict[str, Any]]:
    return [entry for entry in log.read_entries(root) if entry["event"] == event]


def site_log(root: Path, *options: str) -> int:
    """Run `fedtrain site log` on an agent's folder, and return the exit code."""
    return main(["site", "log", f"--out={root}", *options])
