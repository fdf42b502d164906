"""The short table and the verdict in the summary of `run`, `watch` and `describe`."""

from collections import Counter
from collections.abc import Mapping, Sequence

from fedoperator.api.training import TrainingSpec
from fedoperator.common import escape
from fedoperator.common.formatting import align_columns, format_score, join_first, pluralize
from fedoperator.report.text.baselines_table import TERMINAL_ROWS
from fedoperator.verdicts import comparison, gain, gain_text, main_metric
from fedoperator.verdicts.gain import Gain, Gains
from fedoperator.verdicts.main_metric import Goal
from fedoperator.verdicts.measured import Measured
from fedoperator.verdicts.remedies import may_add_alone
from fedtrain.contract import WORST_FIELD_F1


def choose_metric(rows: Mapping[str, Measured], gains: Gains, goal: Goal) -> str | None:
    """The metric that has decided most verdicts, or else the main metric."""
    found = gains.participants or _compare_with_initial(rows, goal)
    if decided := Counter(one.criterion.metric for one in found.values()):
        return decided.most_common(1)[0][0]
    models = [row.together or row.alone or row.initial for row in rows.values()]
    return next(iter(main_metric.rank(models, goal)), None)


def format_table(
    spec: TrainingSpec,
    rows: Mapping[str, Measured],
    columns: Sequence[str],
    gains: Gains,
    metric: str,
) -> list[str]:
    """One metric of the models in `columns`. Of many participants, it lists the worst off."""
    names = list(rows if len(rows) <= TERMINAL_ROWS else {**gains.participants, **rows})
    headers = ["participant", "test records", *map(comparison.name_model, columns)]
    lacks_alone = "alone" not in columns
    verdicts = _compare_with_initial(rows, spec) if lacks_alone else {}
    verdicts |= gains.participants
    if verdicts:
        headers.append("verdict")
    is_said_below = gains.participants and _is_untested(gains)
    name_verdict = gain_text.name_outcome if is_said_below else gain_text.name_verdict
    criteria = {one.criterion.metric: one.criterion for one in verdicts.values()}
    cells = []
    listed = {name: rows[name] for name in names[:TERMINAL_ROWS]}
    for row in comparison.list_rows(listed, columns, metric):
        name, scores = row.participant, map(format_score, row.values)
        count = rows[name].records.get("together")
        found = verdicts.get(name)
        if found is None and lacks_alone and metric in criteria:
            found = gain.compare(rows[name], criteria[metric], "initial")
        verdict = name_verdict(found) if found else "-"
        cells.append([name, f"{count:,}" if count else "-", *scores, verdict][: len(headers)])
    lines = [f"{metric} on each participant's own test data:", *align_columns(headers, cells)]
    if more := len(names[TERMINAL_ROWS:]):
        lines.append(f"and {pluralize(more, 'more participant')}")
    if verdicts and lacks_alone:
        advice = "; add the baseline Alone to see who gained" if may_add_alone(spec) else ""
        lines.append(f"These verdicts compare with INITIAL{advice}.")
    return ["", *map(escape.line, [*lines, *_describe_worst_fields(rows)])]


def _compare_with_initial(rows: Mapping[str, Measured], goal: Goal) -> dict[str, Gain]:
    """A recipe's tested comparisons, which without the baseline Alone are the only ones."""
    found = {}
    for name, row in rows.items():
        if row.is_recipe and (one := gain.compare_by_deciding(row, "initial", goal)):
            found[name] = one
    return found


def _describe_worst_fields(rows: Mapping[str, Measured]) -> list[str]:
    """Many easy fields can hide one that is never right."""
    scores = {name: row.together.get(WORST_FIELD_F1) for name, row in rows.items()}
    worst_first = sorted((score, name) for name, score in scores.items() if score is not None)
    if not worst_first:
        return []
    places = join_first([f"{score:.4g} at {name}" for score, name in worst_first], 5)
    return [
        f"The shared model's {WORST_FIELD_F1} is {places}.",
        "To see which field that is, run `fedtrain predict` on a test file.",
    ]


def format_verdict(gains: Gains, metric: str) -> list[str]:
    """The verdict, with the evidence for all together, and for those whom the table of `metric`
    does not explain."""
    listed = gain_text.list_rows(gains, TERMINAL_ROWS)
    if not listed:
        return gain_text.format_lines(gains, TERMINAL_ROWS)
    shown = [
        (name, one)
        for name, one in listed
        if name == gain_text.ALL or one.objection or one.criterion.metric != metric
    ]
    name_verdict = gain_text.name_outcome if _is_untested(gains) else gain_text.name_verdict
    evidence = [
        f"  {name}  {name_verdict(one)}: {gain_text.describe_evidence(one)}"
        for name, one in shown or listed[:1]
    ]
    notes = gain_text.list_notes(gains, len(gains.participants), explains_tests=False)
    return ["", *map(escape.line, [f"Verdict: {gain_text.summarize(gains)}", *evidence, *notes])]


def _is_untested(gains: Gains) -> bool:
    """Whether no verdict was tested, which the summary then says once for all of them."""
    return all(one.interval is None for one in gains.participants.values())
