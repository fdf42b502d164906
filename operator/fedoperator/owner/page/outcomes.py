"""What the site got from each training: whether it gained over training alone, and the model."""

from fedoperator.common.formatting import pluralize
from fedoperator.owner.page import terms
from fedoperator.owner.page.terms import Finding
from fedoperator.owner.page.values import Outcome, SitePage
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.markup import Cell, Code, Exact, Raw, element, join
from fedoperator.report.html.widgets import paragraph
from fedoperator.report.text import closing_advice
from fedoperator.verdicts import comparison, fine_tuned, gain, gain_text, model_choice
from fedoperator.verdicts.main_metric import Criterion
from fedoperator.verdicts.measured import Measured
from fedtrain.contract import PASSAGES_HINT, Memorization

_MEANING = (
    "Alone is the model that this training started from, trained further by your site on its own "
    "data, without noise. If it started from an earlier shared model, Alone keeps all that this "
    "had learned from the others, so it does not show how you would do without them. Shared is "
    "the federation's new model. The training's program measured each once, on the test data at "
    "your site."
)
_INTERVAL = "The true difference is probably in that interval; if it includes 0, there may be none."
_UNKNOWN = "Gain unknown"
_FOR_TABLE = "Or add its predictions to a table of yours, here table.xlsx:"


def render(site: SitePage) -> Raw:
    if not site.outcomes:
        text = "This cannot be read." if site.outcomes is None else "No training has ended yet."
        return element("p", text, class_="empty")
    return join(map(_render_outcome, site.outcomes))


def describe_gain(scores: Measured, own: Criterion | None = None) -> Finding:
    """Whether the shared model is better than the participant's own. own: see `Outcome`."""
    if (found := gain.judge(scores, own)) is None:
        return Finding(_UNKNOWN, "plain", _explain_absence(scores))
    verdict = gain_text.name_verdict(found)
    verdict = f"You {verdict}" if found.verdict is gain.Verdict.GAINED else verdict.capitalize()
    meaning = _INTERVAL if found.interval else gain_text.UNTESTED
    text = (
        f"Judged by {found.criterion.describe()}. The shared model has "
        f"{gain_text.describe_evidence(found)}. {meaning}"
    )
    return Finding(verdict, gain_text.choose_tone([found]), text)


def _explain_absence(scores: Measured) -> str:
    if not scores.together:
        return "Your site has not tested the final model."
    if not scores.together.keys() & scores.alone.keys():
        return "Your site has no score of a model trained on its data alone to compare with."
    return gain_text.UNKNOWN_DIRECTION


def _render_outcome(outcome: Outcome) -> Raw:
    title, key = terms.name_training(outcome.name, outcome.uid), f"result-{outcome.uid}"
    if not outcome.folder:
        text = (
            "The training has succeeded, but your site does not have its model: it may still be on "
            "its way, or the coordinator does not share it, your consent had ended, or it was "
            "deleted. So this page cannot say whether you gained."
        )
        if outcome.has_failed:
            text = f"The training failed in round {outcome.round}, so there is no model."
        state = widgets.badge("Failed", "bad") if outcome.has_failed else widgets.badge("No model")
        repeats = [_render_repeats(outcome, name) for name in outcome.scores]
        subject = paragraph(outcome.subject) if outcome.subject and any(repeats) else None
        problem = paragraph(outcome.problem or text)
        return widgets.card(join([title, state]), problem, subject, *repeats, key=key)
    findings = {
        name: describe_gain(scores, outcome.criterion) for name, scores in outcome.scores.items()
    }
    tones = {finding.tone for finding in findings.values()}
    compared = any(scores.alone for scores in outcome.scores.values())
    return widgets.card(
        join([title, widgets.badge(f"Finished after {pluralize(outcome.round, 'round')}")]),
        outcome.subject and paragraph(outcome.subject),
        outcome.shortfall and paragraph(outcome.shortfall),
        *map(paragraph, outcome.caveats),
        *(_render_scores(outcome, name, finding) for name, finding in findings.items()),
        markup.note(_MEANING if compared else ""),
        _render_model(outcome),
        tone=tones.pop() if len(tones) == 1 else "plain",
        key=key,
    )


def _render_scores(outcome: Outcome, participant: str, finding: Finding) -> Raw:
    scores = outcome.scores[participant]
    titles = {"initial": "Before training#"} if scores.initial else {}
    if scores.alone:
        titles["alone"] = "Alone#"
    titles["together"] = "Shared#"
    if scores.adapted:
        titles["adapted"] = "Fine-tuned#"
    advice = model_choice.advise(participant, scores, outcome.criterion)
    headers = ("Score", *titles.values(), "Verdict" if scores.alone else "Compared with before")
    rows: list[list[Cell]] = [
        [row.metric, *map(Exact, row.values), _name_verdict(scores, row.metric, outcome.criterion)]
        for row in comparison.list_rows({participant: scores}, list(titles))
    ]
    verdict = f"{participant}: {finding.verdict}" if len(outcome.scores) > 1 else finding.verdict
    key, caption = f"scores-{outcome.uid}-{participant}", f"On the test data of {participant}"
    return join(
        [
            element("p", verdict, class_=f"big verdict {finding.tone}"),
            paragraph(finding.text),
            paragraph(element("b", advice)) if advice else None,
            paragraph(gain_text.describe_constant(scores.constant)) if scores.constant else None,
            markup.table(key, caption, headers, rows) if rows else None,
            _render_repeats(outcome, participant),
        ]
    )


def _render_repeats(outcome: Outcome, participant: str) -> Raw | None:
    if (found := Memorization.from_metrics(outcome.scores[participant].together)) is None:
        return None
    result, *details = found.explain(outcome.sampled_from.get(participant))
    title = element("p", element("b", "Does the model repeat your records?"))
    where = paragraph(widgets.prose(PASSAGES_HINT))
    return join([title, paragraph(result), where, *map(paragraph, details)])


def _name_verdict(scores: Measured, metric: str, own: Criterion | None) -> str:
    found = gain.judge(scores, own)
    if scores.is_recipe:  # Only the deciding score has a sound test.
        found = found or gain.compare_by_deciding(scores, "initial", own)
    elif found is None or found.criterion.metric != metric:
        found = gain.judge_metric(scores, metric, own)
        if found is None and scores.alone:
            return "unknown"
    return gain_text.name_verdict(found) if found and found.criterion.metric == metric else ""


def _render_command(outcome: Outcome) -> Raw:
    if not outcome.command:
        return paragraph(closing_advice.HAS_LOST)
    objections = gain_text.list_objections(gain.judge_all(outcome.scores, outcome.criterion))
    parts = [*map(paragraph, [*objections, "Run this in a terminal:"])]
    parts.append(widgets.code_block(outcome.command))
    if outcome.table_command:
        parts += [paragraph(_FOR_TABLE), widgets.code_block(outcome.table_command)]
    return join(parts)


def _render_model(outcome: Outcome) -> Raw:
    fetch = outcome.fetch and paragraph("Your administrator copies it with ", Code(outcome.fetch))
    private = "It was trained without noise, so share it only as you would share your data."
    note = markup.note(f"{private} {fine_tuned.MAY_FORGET}")
    adapted = [paragraph(Code(folder)) for folder in outcome.adapted]
    return widgets.facts(
        [
            ("The model is in", join([paragraph(Code(outcome.folder)), fetch])),
            ("To use it", _render_command(outcome)),
            ("To load it in Python", outcome.code and widgets.code_block(outcome.code)),
            ("Fine-tuned on your data", join([*adapted, note]) if adapted else None),
        ]
    )
