"""Computes the status fields about the best models and the result.

They copy what `verdicts.result` needs from the rounds, because spec.history deletes those.
"""

from fedoperator.api import truncation
from fedoperator.api.round import Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.score_status import Coverage
from fedoperator.api.status import BestModel, Result, TrainingStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.participants import contributions
from fedoperator.rounds.privacy import abandonment
from fedoperator.rounds.scores import baselines, evaluation, ranking, target
from fedoperator.rounds.status import status_fields
from fedoperator.verdicts import coverage, membership_risk


def update(training: Training, rounds: Rounds) -> TrainingStatus:
    """The training's status with the models, scores and rankings of `rounds`."""
    best, since_best = ranking.track_best(training, rounds)
    status = training.status.replace(
        **status_fields.build_metric_fields(training, rounds),
        global_model=status_fields.find_newest_model(training, rounds),
        abandoned_rounds=abandonment.list_rounds(training, rounds) or None,
        best=best,
        since_best=since_best,
        kept=ranking.rank_kept(training, rounds),
        ranked_rounds=ranking.list_ranked(training, rounds),
        unconfirmed_target=target.describe_unconfirmed(training, rounds),
        first_updates=contributions.track_first_updates(training, rounds),
        missing_at_end=contributions.track_missing_at_end(training, rounds),
    )
    status = status.replace(
        leader=ranking.track_leader(training, training.replace(status=status), rounds),
        coverage=_list_coverage(training.spec, status, rounds) or None,
    )
    result = _record_result(training.spec, status, rounds)
    return status.replace(
        result=result,
        better_round=ranking.find_better_round(training.replace(status=status), rounds),
        baselines=baselines.compare(training, rounds, result.round if result else None),
    )


def _list_coverage(spec: TrainingSpec, status: TrainingStatus, rounds: Rounds) -> list[Coverage]:
    best = {one.round: one for one in (status.best, *status.kept[:1]) if one is not None}
    wanted = {*best, status.evaluated_round, status.global_model and status.global_model.round}
    found = {one.round: one for one in status.coverage or () if one.round in wanted}
    for number in found.keys() & best.keys():
        found[number] = _add_newcomers(spec, found[number], best[number])
    for number, rnd in rounds.items():
        if number in wanted and evaluation.is_over(rnd.status):
            # A later change of ranks or pods does not change what was scored.
            cut = found[number].truncated if number in found else truncation.list_truncated(spec)
            found[number] = coverage.measure(spec, rnd).replace(truncated=cut or None)
    return [found[number] for number in sorted(found)]


def _add_newcomers(spec: TrainingSpec, known: Coverage, best: BestModel) -> Coverage:
    """Count the evaluators as missing that have joined since a best model was scored."""
    if best.values is None or len(best.values) != known.scored:
        return known
    missing = {name: coverage.NOT_ASKED for name in spec.evaluator_names if name not in best.values}
    missing |= known.reasons
    if len(missing) <= known.missing:
        return known
    if len(known.reasons) < known.missing:  # those without a name may have had other reasons
        return known.replace(missing=len(missing))
    return known.replace(missing=len(missing), reasons=coverage.select_named(missing))


def _record_result(spec: TrainingSpec, status: TrainingStatus, rounds: Rounds) -> Result | None:
    if not spec.delivers_best or not status.kept:
        return None
    best, result = status.kept[0], status.result
    scored = rounds[best.round].status if best.round in rounds else RoundStatus()
    # Without metrics, its round is no longer read, or was deleted and recreated.
    if scored.metrics or result is None or result.round != best.round:
        assert best.model is not None, "only published models are evaluated"
        missing = rounds[best.round].missing_at_end if best.round in rounds else []
        result = Result(
            round=best.round,
            model=best.model,
            metrics=scored.metrics,
            from_counts=scored.from_counts,
            label_scores=scored.label_scores,
            spread=scored.spread,
            missing_at_end=missing or None,
            membership_risk=membership_risk.find(status, best.round, rounds.get(best.round)),
        )
    for covered in status.coverage or ():
        if covered.round == best.round:
            return result.replace(missing_evaluators=coverage.name_missing(covered))
    return result
