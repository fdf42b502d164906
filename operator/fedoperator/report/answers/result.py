"""Says how good the model is, by the metric that the training cares about, and where it began."""

from collections.abc import Iterator

from fedoperator.api.training import Training
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.markup import Cell, Exact, Raw, element
from fedoperator.report.text import origin, result_text
from fedoperator.rounds.scores.totals import Totals
from fedoperator.verdicts import (
    better_round,
    by_label,
    direction,
    findings,
    main_metric,
    memorization,
)
from fedoperator.verdicts.result import ModelScores, find_headline, find_initial

KEPT_PRIVATE = (
    "With a privacy budget, scores stay with each participant, because they could reveal something "
    "about its people."
)


def keeps_scores_private(training: Training) -> bool:
    return training.spec.budget is not None and training.spec.evaluator is None


def render(training: Training, scores: ModelScores) -> Raw:
    has_scores = bool(main_metric.rank([scores.metrics]))
    inside = _render_metrics(training, scores) if has_scores else _explain_absence(training)
    label = "Evaluated" if training.spec.only_evaluates else "Starting point"
    start = markup.note(f"{label}: {origin.describe(training)}.")
    return widgets.card("How good is the model?", inside, start, key="how-good")


def describe_score(training: Training) -> str:
    """`macro_f1 0.9`, its round if that may not be the latest, and its caveats."""
    if (scores := find_headline(training)) is None:
        return ""
    note = result_text.note_round(training, scores)
    names = main_metric.rank([scores.metrics], training.spec)[:1]
    texts = [f"{name} {markup.format_number(scores.metrics[name])}{note}" for name in names]
    return "; ".join([*texts, *findings.list_with_caveats(scores)])


def _explain_absence(training: Training) -> Raw:
    if training.spec.evaluation is None and not training.spec.only_evaluates:
        return widgets.answer("Not measured", "This training does not ask for an evaluation.")
    if keeps_scores_private(training):
        return widgets.answer("Kept by the participants", KEPT_PRIVATE)
    if training.status.terminal:
        return widgets.answer("Not measured", "No evaluation reported a score for this model.")
    return widgets.answer("Not measured yet", "No model has been evaluated so far.")


def _render_metrics(training: Training, scores: ModelScores) -> Raw:
    status, spec = training.status, training.spec
    name, *others = main_metric.rank([scores.metrics], spec)
    totals = Totals.from_scores(scores)
    better = direction.describe(spec.less_is_better(name))
    if direction.is_contradicted(spec, name):
        better += " according to the manifest, although the name suggests the opposite"
    when = f"after round {scores.round}" if scores.round else ""
    if status.result is None and result_text.note_round(training, scores):
        when += ", so not for the latest model"
    about = ", ".join(filter(None, [totals.describe(name), when]))
    summary = f"{about.capitalize()}; {better}." if about else f"{better[0].upper()}{better[1:]}."
    facts = list(_compare(training, scores, name))
    for other in others:
        basis = element("small", totals.describe(other))
        facts.append((other, markup.join([Exact(scores.metrics[other]), basis], " ")))
    facts.append(("Untested labels", by_label.describe_untested(scores.label_scores) or None))
    facts.append(("Memorization", widgets.prose(memorization.describe_check(scores))))
    headline = markup.join([name, Exact(scores.metrics[name])], " ")
    return markup.join([widgets.answer(headline, summary), widgets.facts(facts)])


def _compare(training: Training, scores: ModelScores, name: str) -> Iterator[tuple[str, Cell]]:
    """Values that put the main metric into perspective."""
    status, totals = training.status, Totals.from_scores(scores)
    if (initial := find_initial(training, scores).get(name)) is not None:
        yield "Before training", Exact(initial)
    if scores.constant is not None:
        yield (
            "Always the most common label",
            markup.join(["accuracy ", Exact(scores.constant.share)]),
        )
    spread = scores.spread.get(name)
    if spread is not None and spread.worst.value != spread.best.value:
        spread = direction.orient(spread, training.spec.less_is_better(name))
        for term, end in (("Best", spread.best), ("Worst", spread.worst)):
            yield term, markup.join([Exact(end.value), f" at {end.name}"])
    best = direction.find_best(training)
    is_chance = better_round.find_better(training) and not better_round.find_notable(training)
    if status.result is None and best is not None and not is_chance:
        text = totals.annotate_best(f"{best.metric} {markup.format_number(best.value)}", best)
        yield "Best round", f"{best.round}, with {text}"
