"""Says how good the model is, by the metric that the training cares about, and where it began."""

from collections.abc import Iterator

from fedoperator.api.training import Training
from fedoperator.report import markup, origin, widgets
from fedoperator.report.markup import Cell, Exact, Raw, element
from fedoperator.rounds.scores.totals import Totals
from fedoperator.verdicts import direction, main_metric, memorization
from fedoperator.verdicts.coverage import find_truncated
from fedoperator.verdicts.result import focus_on_result

KEPT_PRIVATE = (
    "With a privacy budget, scores stay with each participant, because they could reveal something "
    "about its people."
)


def keeps_scores_private(training: Training) -> bool:
    return training.spec.budget is not None and training.spec.evaluator is None


def render(training: Training) -> Raw:
    has_scores = bool(main_metric.rank([focus_on_result(training).status.metrics]))
    inside = _render_metrics(training) if has_scores else _explain_absence(training)
    label = "Evaluated" if training.spec.only_evaluates else "Starting point"
    start = markup.note(f"{label}: {origin.describe(training)}.")
    return widgets.card("How good is the model?", inside, start, key="how-good")


def describe_score(training: Training) -> str:
    """`macro_f1 0.9`, with its round if that may not be the latest; empty without metrics."""
    status = focus_on_result(training).status
    names = main_metric.rank([status.metrics], training.spec)
    if not names:
        return ""
    note = f" (round {status.result.round})" if status.result else status.metrics_note
    return f"{names[0]} {markup.format_number(status.metrics[names[0]])}{note}"


def _explain_absence(training: Training) -> Raw:
    if training.spec.evaluation is None and not training.spec.only_evaluates:
        return widgets.answer("Not measured", "This training does not ask for an evaluation.")
    if keeps_scores_private(training):
        return widgets.answer("Kept by the participants", KEPT_PRIVATE)
    if training.status.terminal:
        return widgets.answer("Not measured", "No evaluation reported a score.")
    return widgets.answer("Not measured yet", "No model has been evaluated so far.")


def _render_metrics(training: Training) -> Raw:
    focused = focus_on_result(training)
    status, spec = focused.status, training.spec
    name, *others = main_metric.rank([status.metrics], spec)
    totals = Totals.from_training(focused)
    better = direction.describe(spec.less_is_better(name))
    if direction.is_contradicted(spec, name):
        better += " according to the manifest, although the name suggests the opposite"
    when = f"after round {status.evaluated_round}" if status.evaluated_round else ""
    if status.metrics_note:
        when += ", so not for the latest model"
    about = ", ".join(filter(None, [totals.describe(name), when]))
    rest = [
        (
            other,
            markup.join(
                [Exact(status.metrics[other]), element("small", totals.describe(other))], " "
            ),
        )
        for other in others
    ]
    truncated = find_truncated(training, status.evaluated_round or 0)
    check = ("Memorization", widgets.prose(memorization.describe_check(status.metrics, truncated)))
    return markup.join(
        [
            widgets.answer(
                markup.join([name, Exact(status.metrics[name])], " "),
                f"{about.capitalize()}; {better}."
                if about
                else f"{better[0].upper()}{better[1:]}.",
            ),
            widgets.facts([*_compare(training, name), *rest, check]),
        ]
    )


def _compare(training: Training, name: str) -> Iterator[tuple[str, Cell]]:
    """Values that put the main metric into perspective."""
    status, totals = focus_on_result(training).status, Totals.from_training(training)
    if (baselines := training.status.baselines) is not None and not training.spec.only_evaluates:
        # A mean over participants must not pass for the start of a score over all records.
        scores = baselines.from_counts if name in status.from_counts else baselines.mean
        if name in scores.initial:
            yield "Before training", Exact(scores.initial[name])
    spread = status.spread.get(name)
    if spread is not None and spread.worst.value != spread.best.value:
        spread = direction.orient(spread, training.spec.less_is_better(name))
        for term, end in (("Best", spread.best), ("Worst", spread.worst)):
            yield term, markup.join([Exact(end.value), f" at {end.name}"])
    if status.result is None and (best := direction.find_best(training)) is not None:
        text = totals.annotate_best(f"{best.metric} {markup.format_number(best.value)}", best)
        yield "Best round", f"{best.round}, with {text}"
