"""Writes the tables of the report's details."""

from collections.abc import Container, Iterator, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.common.formatting import format_ranges
from fedoperator.report.data import timing
from fedoperator.report.data.page_data import MAX_ROUNDS, ReportData
from fedoperator.report.html import markup
from fedoperator.report.html.markup import Cell, Code, Raw
from fedoperator.report.text import baselines_table, result_text, scores_table
from fedoperator.verdicts import by_label
from fedoperator.verdicts.attendance import Absence
from fedtrain.common.sizes import format_bytes

_MAX_DROPOUTS = 300


def render_baselines(figures: ReportData) -> Raw:
    """The table of the baselines and the fine-tuned models as HTML; empty without either."""
    found = baselines_table.tabulate(figures.training, records=figures.records)
    return _render_table("table-baselines", found, texts=2) if found else Raw()


def render_scores(figures: ReportData) -> Raw:
    """Each participant's scores in a training that only evaluates, as HTML."""
    found = scores_table.tabulate(figures.training, figures.records)
    if found is None or not (found.rows or found.notes):
        return markup.note("No metrics have been reported yet.")
    return _render_table("table-scores", found, texts=1)


def _render_table(key: str, found: baselines_table.Table, texts: int) -> Raw:
    """The first `texts` columns hold names, and the others numbers."""
    headers = [*found.headers[:texts], *(f"{head}#" for head in found.headers[texts:])]
    table = markup.table(key, found.title, headers, found.rows) if found.rows else ""
    return markup.join([table, *map(markup.note, found.notes)])


def render_labels(figures: ReportData) -> Raw:
    """The scores of each label as HTML; empty if the result has none."""
    if (scores := figures.headline.label_scores) is None:
        return Raw()
    name, *numbers = by_label.list_headers(scores)
    headers = [name, *(f"{head}#" for head in numbers)]
    title = by_label.TITLE + result_text.note_round(figures.training, figures.headline)
    table = markup.table("table-labels", title, headers, by_label.list_rows(scores))
    return markup.join([table, *map(markup.note, by_label.list_notes(scores))])


def render_timing(figures: ReportData) -> Raw:
    """The table below the Gantt chart of all rounds, with the seconds of each phase."""
    spent = [
        {span.phase: span.seconds for span in timing.spans(record)} for record in figures.records
    ]
    phases = [phase for phase in timing.PHASES if any(phase in each for each in spent)]
    headers = ["round#", "started (UTC)", *(f"{phase}, s#" for phase in phases)]
    headers += ["time to publish, s#", "accepted", "missed quorums#", "bytes read#", "peak memory#"]
    accelerated = any(record.status.accelerators for record in figures.records)
    headers += ["accelerators held, s#", "used, s#"] if accelerated else []
    rows = []
    for record, each in zip(figures.records, spent, strict=True):
        status, measured, held = record.status, record.status.measured, record.status.accelerators
        row: list[Cell] = [
            record.spec.round,
            f"{status.started_at:%Y-%m-%d %H:%M:%S}" if status.started_at else None,
            *(_seconds(each.get(phase)) for phase in phases),
            _seconds(timing.seconds_since_start(record, status.published_at)),
            _count_accepted(record),
            status.misses or None,
            _bytes(measured.bytes) if measured and measured.bytes else None,
            _bytes(measured.peak_memory) if measured else None,
        ]
        if accelerated:
            row += [_seconds(held.held), _seconds(held.used)] if held else [None, None]
        rows.append(row)
    return markup.table("table-time", "Round duration by phase, in seconds", headers, rows)


def _count_accepted(record: FederatedRound) -> str:
    tasks = record.status.participants
    return f"{sum(task.state == 'Accepted' for task in tasks)}/{len(tasks)}" if tasks else ""


def _bytes(count: int) -> Cell:
    return Raw(f'<data value="{count}">{format_bytes(count)}</data>')


def _seconds(value: float | None) -> Cell:
    return None if value is None else Raw(f'<data value="{value:.3f}">{value:.1f}</data>')


def render_dropouts(figures: ReportData) -> Raw:
    """A row for each task, outcome and reason; the most frequent first, and retries last."""
    groups: dict[tuple[str, str, str], list[Absence]] = {}
    for one in figures.setbacks:
        groups.setdefault((one.task, one.kind, one.reason), []).append(one)
    if not groups:
        return markup.note("None so far: no task was lost or retried, and none is held up.")
    ranked = sorted(groups, key=lambda key: (key[1] == "retried", -len(groups[key]), key))
    rows: list[list[Cell]] = []
    for task, kind, reason in ranked[:_MAX_DROPOUTS]:
        own = groups[task, kind, reason]
        rounds, attempts = format_ranges([one.round for one in own]), sum(a.attempts for a in own)
        rows.append([task, kind, rounds, len(own), reason, attempts, own[-1].message])
    headers = ["who", "outcome", "rounds", "times#", "reason", "lost attempts#", "last message"]
    notes = "Lost attempts include those that a deadline or a suspension has cut short."
    if left_out := len(groups) - len(rows):
        notes += f" {left_out} less frequent rows are omitted."
    return markup.table("table-dropped", "Dropouts by participant and reason", headers, rows, notes)


def render_lineage(figures: ReportData) -> Raw:
    """A table of the global models: each digest, with the round and updates that made the model."""
    headers = ["round#", "model", "built from", "accepted", "path on the exchange"]
    notes = (
        "Each model is built from the previous model and the accepted updates, whose digests "
        "are under One round in detail."
    )
    rows = list(_lineage_rows(figures.records, figures.training.status.abandoned_rounds or ()))
    return markup.table("table-lineage", "Digests of the shared models", headers, rows, notes)


def _lineage_rows(
    records: Sequence[FederatedRound], abandoned: Container[int]
) -> Iterator[list[Cell]]:
    for record in records:
        number, model = record.spec.round, record.status.global_model
        if model is None:
            continue
        accepted = sum(p.state == "Accepted" for p in record.status.participants)
        base = next((n for n in reversed(range(number)) if n not in abandoned), 0)
        yield [
            number,
            Code(model.digest),
            f"round {base} + {accepted} updates" if number else "initial model",
            _count_accepted(record),
            Code(model.path),
        ]


def render_omissions(figures: ReportData) -> Raw:
    """A note about rounds and participants that the page leaves out; empty if the page has all."""
    parts = []
    if count := figures.omitted_rounds:
        parts.append(f"{count} earlier rounds (a report shows the last {MAX_ROUNDS})")
    first = figures.records[0].spec.round if figures.records else 0
    if first > 1 and not figures.omitted_rounds:
        parts.append(f"rounds before {first}, which have been deleted (spec.history)")
    if any(len(r.status.participants) > figures.max_participants for r in figures.records):
        parts.append(
            f"all but {figures.max_participants} participants in large rounds (those not "
            "accepted come first, then the slowest)"
        )
    return markup.note(f"Not shown: {'; '.join(parts)}." if parts else "")
