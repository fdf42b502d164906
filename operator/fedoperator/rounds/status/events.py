"""Builds the Kubernetes events for changes in a training's status and rounds."""

import difflib
from collections.abc import Iterator, Sequence

from fedoperator.api import (
    accelerator_warning,
    fine_tuning_warnings,
    override_warnings,
    rank_warnings,
    score_warnings,
    share_warning,
    strategy_warning,
    template_warning,
)
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.score_status import NOT_FINITE
from fedoperator.api.status import TrainingStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.rounds.jobs import queueing, turns
from fedoperator.rounds.model import initial_model
from fedoperator.rounds.observed import UPLOAD_OVERDUE
from fedoperator.rounds.participants import absence, quarantine, weight_warning
from fedoperator.rounds.plan import Event
from fedoperator.rounds.privacy import abandonment, privacy_budget
from fedoperator.rounds.scores import (
    evaluation,
    personalization,
    scoring,
    script_warnings,
    target,
    totals,
)
from fedoperator.rounds.status import output_status, round_warnings
from fedoperator.verdicts import by_label, coverage, direction, result
from fedtrain.contract import count_alone_rounds

_WARNING_STATES = frozenset({"Retrying", "Failed", "Late", "Rejected"})
_MAX_SIMILAR_WARNINGS = 5


def build_events(
    training: Training, after: TrainingStatus, rounds_before: Rounds, rounds_after: Rounds
) -> tuple[Event, ...]:
    spec, before = training.spec, training.status
    found: list[Event] = []
    if after.observed_generation != before.observed_generation:
        found.extend(_spec_events(spec))
    found.extend(_direction_events(spec, before, after))
    found.extend(queueing.list_events(spec, before, after))
    found.extend(turns.list_events(before, after))
    found.extend(output_status.list_events(before, after))
    if before.output is not None and after.observed_generation != before.observed_generation:
        text = "the rounds have ended, so an edit can change only how spec.output is written"
        found.append(Event(reason="RoundsEnded", message=text))
    for number, rnd in sorted(rounds_after.items()):
        old = rounds_before.get(number)
        old_status = old.status if old else RoundStatus()
        previous = rounds_after.get(number - 1)
        earlier = previous.status if previous else RoundStatus()
        found.extend(initial_model.list_events(spec, old_status, rnd.status))
        found.extend(_round_events(spec, number, old_status, rnd.status, earlier))
        found.extend(personalization.list_events(training, old, rnd))
        if _is_evaluated(rnd.status) and not _is_evaluated(old_status):
            found.extend(_not_finite_events(number, rnd.status))
            found.extend(_missing_metric_events(spec, number, rnd.status))
        found.extend(_quarantine_events(rnd, old, previous))
        if old is None and number > 0:
            names = ", ".join(rnd.spec.invited[:10])
            more = len(rnd.spec.invited) - 10
            text = f"round {number} begins with {names}" + (f" and {more} more" if more > 0 else "")
            found.append(Event(reason="RoundStarted", message=text))
    found.extend(_script_events(rounds_before, rounds_after))
    found.extend(weight_warning.list_events(before, after))
    found.extend(_result_events(spec, before, after))
    if not before.metrics:
        found.extend(_unweighted_events(spec, rounds_before, rounds_after))
    of_phase = list_phase_events(before, after)
    if not any(event.reason in absence.AWAITS_CONSENT for event in (*found, *of_phase)):
        found.extend(_consent_events(rounds_before, rounds_after))
    return (*found, *of_phase)


def list_phase_events(before: TrainingStatus, after: TrainingStatus) -> list[Event]:
    """The events for a new phase, or for a new reason to be blocked."""
    found = []
    is_new = (after.phase, after.reason) != (before.phase, before.reason)
    if is_new and after.phase in ("Blocked", "Failed"):
        found.append(Event(reason=after.reason, message=after.message, warning=True))
    if before.phase == "Blocked" and after.phase not in ("Blocked", "Suspended", "Failed"):
        found.append(Event(reason="Unblocked", message=f"no longer blocked by {before.reason}"))
    if before.phase == "Suspended" and after.phase != "Suspended":
        found.append(Event(reason="Resumed", message=f"resuming round {after.round}"))
    if after.phase != before.phase and after.phase in ("Suspended", "Exporting", "Succeeded"):
        found.append(Event(reason=after.phase, message=after.message))
    return found


def build_late_edit_event(name: str, status: TrainingStatus) -> Event:
    """The warning about an edit of a finished training."""
    remedy = "delete it and apply it again"
    if status.phase == "Succeeded":
        remedy = (
            f"create a new training with spec.model.from: {name}. To write the model with another "
            "spec.output, give that training rounds: 0, which needs an evaluation, or else run "
            f"`fedtrain export {name} OUT`"
        )
    message = (
        f"the training has {status.phase.lower()}, so edits other than of spec.shareResult and "
        f"spec.history have no effect; to train more, {remedy}"
    )
    return Event(reason="EditIgnored", message=message, warning=True)


def _spec_events(spec: TrainingSpec) -> Iterator[Event]:
    """The warnings about a new or edited spec."""
    if unused := accelerator_warning.find_warning(spec):
        yield Event(reason=accelerator_warning.REASON, message=unused, warning=True)
    for text in rank_warnings.list_warnings(spec)[:_MAX_SIMILAR_WARNINGS]:
        yield Event(reason=rank_warnings.REASON, message=text, warning=True)
    for text in override_warnings.list_warnings(spec)[:_MAX_SIMILAR_WARNINGS]:
        yield Event(reason=override_warnings.REASON, message=text, warning=True)
    if at_risk := share_warning.find_warning(spec):
        yield Event(reason=share_warning.REASON, message=at_risk, warning=True)
    for text in score_warnings.find_warnings(spec):
        yield Event(reason=score_warnings.REASON, message=text, warning=True)
    if revealed := template_warning.find_warning(spec):
        yield Event(reason=template_warning.REASON, message=revealed, warning=True)
    if unusable := strategy_warning.find_warning(spec):
        yield Event(reason=strategy_warning.REASON, message=unusable, warning=True)
    if excess := fine_tuning_warnings.warn_of_many_epochs(spec):
        yield Event(reason=fine_tuning_warnings.MANY_EPOCHS, message=excess, warning=True)


def _direction_events(
    spec: TrainingSpec, before: TrainingStatus, after: TrainingStatus
) -> Iterator[Event]:
    """Warn after an edit, and about new metrics. An upgrade is no edit, so also warn when it turns
    the ranking around, and when a training ends that spec.stop may have misjudged."""
    has_turned = before.best and after.best and before.best.mode != after.best.mode
    is_in_doubt = after.terminal and spec.stop and direction.is_contradicted(spec, spec.stop.metric)
    repeats = after.observed_generation != before.observed_generation or has_turned or is_in_doubt
    if repeats or after.metrics.keys() != before.metrics.keys():
        known = [] if repeats else direction.list_warnings(spec, before.metrics)
        for text in direction.list_warnings(spec, after.metrics):
            if text not in known:
                yield Event(reason=direction.REASON, message=text, warning=True)


def _result_events(
    spec: TrainingSpec, before: TrainingStatus, after: TrainingStatus
) -> Iterator[Event]:
    """Warn about a target that a missing evaluator prevents, and when the rounds succeed without a
    best model to deliver."""
    if after.unconfirmed_target and after.unconfirmed_target != before.unconfirmed_target:
        yield Event(reason=target.UNCONFIRMED, message=after.unconfirmed_target, warning=True)
    succeeds = after.has_ended_rounds and not before.has_ended_rounds and after.phase != "Failed"
    if succeeds and spec.delivers_best and after.result is None:
        text = result.describe_fallback(spec)
        yield Event(reason=result.NOTHING_RANKED, message=text, warning=True)


def _script_events(before: Rounds, after: Rounds) -> Iterator[Event]:
    changed = [rnd for number, rnd in sorted(after.items()) if rnd is not before.get(number)]
    for reason, message in script_warnings.detect_new(changed, before.values()):
        yield Event(reason=reason, message=message, warning=True)


def _unweighted_events(spec: TrainingSpec, before: Rounds, after: Rounds) -> Iterator[Event]:
    """Warn when a script's first evaluation turns out to have no `samples` to be weighted by."""

    def has_unweighted(rounds: Rounds) -> bool:
        return any(coverage.is_unweighted(rnd.status) for rnd in rounds.values())

    needs_samples = spec.recipe is None and spec.weight.by != "Uniform"
    if needs_samples and has_unweighted(after) and not has_unweighted(before):
        text = (
            "the mean of the evaluators' scores is unweighted; to weight it, have evaluate() "
            'return the number of test records as "samples"'
        )
        yield Event(reason="MeanUnweighted", message=text, warning=True)


def _consent_events(before: Rounds, after: Rounds) -> Iterator[Event]:
    """Name the sites that start to wait for their owners, even if the others can train."""

    def list_waiting(rnd: FederatedRound | None) -> set[str]:
        tasks = (task for _, task in rnd.status.tasks()) if rnd else ()
        return {one.name for one in tasks if one.is_open and one.reason in absence.AWAITS_CONSENT}

    for number, rnd in sorted(after.items()):
        old = before.get(number)
        if rnd is not old and (new := list_waiting(rnd) - list_waiting(old)):
            text = f"round {number} is waiting for consent from {join_first(sorted(new), 10)}"
            yield Event(reason="AwaitingConsent", message=text)


def _quarantine_events(
    rnd: FederatedRound, old: FederatedRound | None, before: FederatedRound | None
) -> Iterator[Event]:
    number, known = rnd.spec.round, set() if old is None else set(quarantine.list_released(old))
    for name in quarantine.list_released(rnd):
        if name not in known:
            text = f"round {number} invites {name} despite its quarantine: too few others are left"
            yield Event(reason="Released", message=text)
    if old is not None or before is None:
        return
    lost = {p.name: p for p in before.status.participants if quarantine.is_at_fault(p)}
    for name, until in quarantine.list_excluded(rnd).items():
        if name in lost:
            text = f"{name} keeps failing ({lost[name].reason or lost[name].state}); excluded "
            text += f"through round {until}, unless too few others are left (spec.quarantine)"
            yield Event(reason="Quarantined", message=text, warning=True)
    for name, until in before.spec.quarantined.items():
        if until == before.spec.round and name in rnd.spec.quarantined and name not in lost:
            text = f"{name} can be invited again from round {number}"
            yield Event(reason="Released", message=text)


def _round_events(
    spec: TrainingSpec, number: int, before: RoundStatus, after: RoundStatus, previous: RoundStatus
) -> Iterator[Event]:
    """The events of a round whose status changes; `previous` is that of the round before it."""
    names = {p.name: p for p in before.participants}
    for p in after.participants:
        old = names.get(p.name, TaskStatus(name=p.name))
        if privacy_budget.is_spent(p) and not privacy_budget.is_spent(old):
            text = f"round {number} gets no update from {p.name}: {p.message}"
            yield Event(reason=p.reason, message=text)
        if p.reason == UPLOAD_OVERDUE != old.reason:
            text = f"round {number}, participant {p.name}: {p.message}"
            yield Event(reason=p.reason, message=text, warning=True)
        if p.state not in _WARNING_STATES:
            continue
        if (p.state, p.attempt) != (old.state, old.attempt):
            reason = p.reason or p.state
            text = f"round {number}, participant {p.name}, attempt {p.attempt}: {p.message}"
            text += "" if p.state == reason else f" ({p.state})"
            yield Event(reason=reason, message=text, warning=True, cause=p.message)
    if after.misses > before.misses and after.phase != "Opening":
        has_lost = any(p.is_lost for p in after.participants)
        whom = "the failed participants again" if has_lost else "other participants"
        text = f"round {number}: quorum not met; inviting {whom}"
        yield Event(reason="QuorumMissed", message=text, warning=True)
    if (cause := after.abandoned) is not None and before.abandoned is None:
        text = f"round {number} ends without a model: {cause.reason}: {cause.message}"
        yield Event(reason=abandonment.REASON, message=text, warning=True)
    if after.global_model is not None and before.global_model is None:
        accepted = sum(p.state == "Accepted" for p in after.participants)
        text = f"round {number} published {after.global_model.digest}"
        text += f" from {pluralize(accepted, 'update')}" if number > 0 else ", the initial model"
        yield Event(reason="RoundPublished", message=text)
        for reason, message in round_warnings.detect_new(after, previous):
            yield Event(reason=reason, message=f"round {number}: {message}", warning=True)
    if after.metrics and not before.metrics:
        shown = totals.Totals.from_round(after).format(", ", "=")
        if number or spec.only_evaluates:
            if untested := by_label.describe_untested(after.label_scores):
                shown += f". {untested}"
            yield Event(reason="Evaluated", message=f"global model of round {number}: {shown}")
        else:
            yield Event(reason="BaselineEvaluated", message=f"initial model: {shown}")
    yield from _failure_events(
        f"round {number}, evaluation by", before.evaluation, after.evaluation
    )
    yield from _failure_events(
        "fine-tuning by", before.personalization, after.personalization, ("Failed", "Late")
    )
    if after.alone and not before.alone:
        last = count_alone_rounds(number, shares_noise=spec.shares_noise)
        span = "round 1" if last == 1 else f"rounds 1 to {last}"
        text = f"each participant now repeats {span} alone, as a baseline"
        yield Event(reason="BaselineStarted", message=text)
    yield from _failure_events("baseline Alone of", before.alone, after.alone, ("Failed", "Late"))
    for why in scoring.explain_means(after):
        if why not in scoring.explain_means(before):
            text = f"round {number}: each total is a {totals.MEAN}, because {why}"
            yield Event(reason="CountsUnusable", message=text[:900], warning=True)
    if after.personalized and not before.personalized:
        shown = "; ".join(
            f"{name} {p.before:.4g} -> {p.after:.4g} "
            f"({totals.describe_basis(from_counts=p.from_counts)}; worst {p.worst.name} "
            f"{p.worst.value:.4g}, best {p.best.name} {p.best.value:.4g})"
            for name, p in sorted(after.personalized.items())
        )
        yield Event(reason="Personalized", message=f"fine-tuned by its participants: {shown}"[:900])


def _is_evaluated(status: RoundStatus) -> bool:
    return evaluation.is_over(status) and any(e.state == "Reported" for e in status.evaluation)


def _not_finite_events(number: int, status: RoundStatus) -> Iterator[Event]:
    if text := round_warnings.describe_not_finite(number, status):
        yield Event(reason=NOT_FINITE, message=text, warning=True)


def _missing_metric_events(spec: TrainingSpec, number: int, status: RoundStatus) -> Iterator[Event]:
    """Events for metrics that the spec names but no evaluator measured."""
    asked = {
        "spec.stop.metric": spec.stop.metric if spec.stop is not None else None,
        "spec.keep.metric": spec.keep.metric,
    }
    not_finite = {name for task in status.evaluation for name in task.not_finite or ()}
    for field, metric in asked.items():
        if metric is None or metric in status.metrics or metric in not_finite:
            continue
        near = difflib.get_close_matches(metric, status.metrics, n=1)
        remedy = f"did you mean {near[0]}?" if near else "have evaluate() return it"
        measured = ", ".join(sorted(status.metrics)) or "none"
        text = f"{field}: {metric} was not measured in round {number} (got: {measured}); {remedy}"
        yield Event(reason="MetricMissing", message=text[:900], warning=True)


def _failure_events(
    what: str,
    before: Sequence[TaskStatus],
    after: Sequence[TaskStatus],
    states: Sequence[str] = ("Failed",),
) -> Iterator[Event]:
    olds = {x.name: x.state for x in before}
    for e in after:
        if e.state in states and olds.get(e.name) != e.state:
            text = f"{what} {e.name}: {e.message}"
            yield Event(reason=e.reason or "EvaluationFailed", message=text, warning=True)
