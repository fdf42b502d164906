"""Verifies a site's audit log against the marks and the answers in its consents."""

from collections.abc import Callable, Mapping
from pathlib import Path

from fedoperator.api.consent import ConsentSpec
from fedoperator.common.errors import UsageError
from fedoperator.sites.records.audit import decisions, log, verify
from fedoperator.sites.records.audit.log import Mark
from fedoperator.sites.records.audit.verify import Verdict
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.folder import ConsentFolder
from fedtrain.common import file_status


def check_folder(
    root: Path, expected: Mark | None = None, sink: Callable[[log.Entry], None] | None = None
) -> Verdict:
    """Verify the log in an agent's folder; see `verify.verify`. Raises UsageError and OSError."""

    if not any(file_status.is_dir(root / name) for name in (log.FOLDER, "consents", "sent")):
        raise UsageError(f"--out {root} is not the folder of a site's agent")
    consents = ConsentFolder(root / "consents").read_all()
    marks = _collect_marks(root, consents) | ({} if expected is None else {"--expect": expected})
    decided: list[log.Entry] = []

    def pass_on(entry: log.Entry) -> None:
        assert sink is not None
        sink(entry)
        if entry["event"] in decisions.EVENTS:
            decided.append(entry)

    verdict = verify.verify(log.read_lines(root), marks, sink and pass_on)
    latest = decisions.find_latest(decided or verdict.entries)
    specs = {name: None if one is None else one.spec for name, one in consents.items()}
    verdict.notes.extend(
        f"the consent {name} has changed, which the agent has not recorded yet"
        for name in sorted(specs.keys() | latest.keys())
        if decisions.list_changes(name, specs.get(name, ConsentSpec()), latest.get(name))
    )
    return verdict


def _collect_marks(root: Path, consents: Mapping[str, Consent | None]) -> dict[str, Mark]:
    head = log.read_head(root)
    marks = {} if head == log.START else {f"{log.FOLDER}/{log.HEAD_FILE}": head}
    for name, consent in consents.items():
        if consent is not None and consent.status.log is not None:
            try:
                marks[f"the consent {name}"] = log.parse_mark(consent.status.log)
            except ValueError as error:
                raise UsageError(f"status.log of the consent {name}: {error}") from error
    return marks
