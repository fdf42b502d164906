"""Says who gained from the federation, compared with training alone, and who did not."""

from collections.abc import Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_names, pluralize
from fedoperator.report.answers import result
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.markup import Cell, Raw
from fedoperator.report.text import baselines_table, origin
from fedoperator.verdicts import gain_text, model_choice
from fedoperator.verdicts.gain import Gain, Gains, Verdict
from fedoperator.verdicts.remedies import may_add_alone

_TITLE = "Who gained over training alone?"
_ALONE = "“Alone” is the same initial model, trained by one participant on its own data only."
_MAX_ROWS = 12


def render(training: Training, records: Sequence[FederatedRound] = ()) -> Raw:
    baselines = baselines_table.select(training, records)
    gains = baselines_table.judge(training, records)
    is_continued = bool(training.spec.model.earlier or training.spec.model.claim_name)
    meaning = _ALONE
    if is_continued:
        meaning = (
            f"“Alone” means continuing alone from {origin.describe(training)}. It keeps all that "
            "this model had learned from others, so it does not show how a participant would do "
            "without ever taking part."
        )
    scores = baselines_table.list_scores(training, records)
    sentences = model_choice.list_advice(scores, training.spec)
    advice = [widgets.paragraph(widgets.prose(text)) for text in sentences]
    if baselines is None or not gains.participants:
        headline, why = _explain_absence(training)
        return widgets.card(
            _TITLE, widgets.answer(headline, why), *advice, markup.note(meaning), key="gain"
        )
    notes = " ".join([*gain_text.list_notes(gains, len(gains.participants)), meaning])
    tone = gain_text.choose_tone(gains.participants.values())
    more = list(gains.participants.items())[_MAX_ROWS:]
    rest = _render_table("table-gain-more", more, baselines.round)
    headline = gain_text.summarize(gains, " over continuing alone" if is_continued else "")
    return widgets.card(
        _TITLE,
        widgets.answer(headline, _summarize(gains)),
        _render_table("table-gain", gain_text.list_rows(gains, _MAX_ROWS), baselines.round),
        markup.collapsible(pluralize(len(more), "more participant"), rest) if more else None,
        *advice,
        markup.element("p", widgets.prose(notes), class_="note"),
        tone="plain" if tone == "good" and gains.unknown else tone,
        key="gain",
    )


def _summarize(gains: Gains) -> str:
    sentences = []
    for verdict in Verdict:
        names = [name for name, one in gains.participants.items() if one.verdict is verdict]
        if names and verdict is not Verdict.GAINED:
            sentences.append(f"{verdict.value.capitalize()}: {join_names(names, 5)}.")
    criteria = sorted({one.criterion.describe() for one in gains.participants.values()})
    return " ".join([*sentences, f"Judged by {join_names(criteria, 3)}."])


def _render_table(key: str, listed: Sequence[tuple[str, Gain]], number: int) -> Raw:
    rows: list[list[Cell]] = []
    for name, one in listed:
        badge = widgets.badge(gain_text.name_verdict(one), gain_text.choose_tone([one]))
        evidence = markup.element("small", gain_text.describe_evidence(one))
        rows.append([name, markup.join([badge, evidence], " ")])
    caption = f"The shared model after {pluralize(number, 'round')}, on each one's own data"
    return markup.table(key, caption, ["participant", "verdict"], rows)


def _explain_absence(training: Training) -> tuple[str, str]:
    if "Alone" not in training.spec.baselines:
        why = "This training makes no such comparison."
        if may_add_alone(training.spec):
            why += " To get it, add Alone to `evaluation.baselines` in the next one."
        return "Not measured", why
    if result.keeps_scores_private(training):
        where = "Each site finds its own comparison on its page, and in its model card."
        if not training.spec.has_sites:
            where = "Each finds its own comparison on its scratch volume."
        return "Kept by the participants", f"The privacy budget keeps scores with them. {where}"
    rows = training.status.baselines.participants if training.status.baselines else []
    if any(row.alone.keys() & row.together.keys() for row in rows):
        remedy = "Name one in `keep.metric`, and in `evaluation.lessIsBetter` if less is better."
        return "Gain unknown", f"{gain_text.UNKNOWN_DIRECTION} {remedy}"
    if training.status.terminal:
        return "Not measured", "No participant reported a score for both models."
    return "Not measured yet", "The participants train alone after the last round."
