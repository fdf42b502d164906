"""Lays out for a terminal what has changed since the owner's last consent."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from fedoperator.api.consent import ConsentSpec
from fedoperator.sites.records.consent import changes, earlier, layout
from fedoperator.sites.records.consent.change import Changes
from fedoperator.sites.records.consent.coverage import Consent

WARNING = "WARNING"


@dataclass(frozen=True, slots=True)
class Comparison:
    """What a question says about the last consent."""

    changes: Changes | None = None
    kept: earlier.Kept | None = None


def build(
    consent: Consent, spec: ConsentSpec, last: Consent | None, out: Path | None
) -> Comparison:
    """The comparison for the answer `spec`; see `changes.compare`."""
    found = changes.compare(consent, last, out, spec)
    return Comparison(found, earlier.find_kept(consent, spec, last))


def format_changes(found: Changes) -> list[str]:
    """The headline, and each change with its diff."""
    lines = [found.headline]
    for change in found.items:
        lines += layout.format_rows([(WARNING if change.is_weaker else change.topic, change.text)])
        lines += layout.format_diff(change.diff)
        lines += layout.format_rows([("", change.note)] if change.note else [])
    return lines


def list_reminders(comparison: Comparison) -> Iterator[layout.Row]:
    """The rows next to the prompt, since the changes themselves may have left the screen."""
    if comparison.kept:
        yield "Kept", comparison.kept.describe()
    items = () if comparison.changes is None else comparison.changes.items
    if topics := dict.fromkeys(change.topic.lower() for change in items):
        yield "Changed", f"{', '.join(topics)}; see the top of this request"
    yield from ((WARNING, change.text) for change in items if change.is_weaker)
