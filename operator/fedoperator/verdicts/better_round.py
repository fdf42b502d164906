"""Says whether an earlier round was better than the last model that a training delivers."""

from collections.abc import Mapping

from fedoperator.api.evaluation import Stop
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.score_status import BetterRound, RoundScore
from fedoperator.api.training import Training
from fedoperator.common.formatting import pluralize
from fedoperator.verdicts import gain, main_metric, measured, result, two_rounds
from fedoperator.verdicts.interval import LOSSES, compute_unpaired_interval
from fedtrain.contract import MEMORIZATION_METRICS


def find_better(training: Training) -> BetterRound | None:
    """The best round, if the training delivers its last model and that one scores worse."""
    return None if training.spec.delivers_best else training.status.better_round


def find_notable(training: Training) -> BetterRound | None:
    """The result of `find_better` that views show, which is none if its lead may be chance."""
    better = find_better(training)
    return None if better is None or _may_be_chance(training, better) else better


def _may_be_chance(training: Training, better: BetterRound) -> bool:
    """Only an accuracy, or a recipe's score with an upper bound, can be tested without pairs. As in
    a verdict, a person or a text counts once."""
    last = result.find_result(training)
    records = last.coverage.records if last and last.coverage else None
    if not (last and records) or better.last_value is None:
        return False
    if training.spec.recipe is not None:
        is_bounded = better.metric not in (*LOSSES, *MEMORIZATION_METRICS)
    else:
        values = (better.value, better.last_value)
        is_bounded = measured.is_share(better.metric) and all(0 <= one <= 1 for one in values)
    if not is_bounded:
        return False
    repeats = measured.Measured(together=last.metrics).group_size
    if rows := list(gain.list_measured(training.spec, last.baselines).values()):
        repeats = measured.count_repeats(rows)
    size = records / repeats
    low, high = compute_unpaired_interval(
        better.metric, better.value, size, better.last_value, size
    )
    return low <= 0 <= high


def judge(
    best: RoundScore, last: RoundScore | None, weights: Mapping[str, float]
) -> BetterRound | None:
    """How `best` beats the last model, if it does. `last` is None if no score of it is finite."""
    better = BetterRound(round=best.round, metric=best.metric, value=best.value)
    if last is None:
        return better
    found = two_rounds.compare(last, best, weights)
    if found.newer_wins:
        return None
    if found.basis == "NotFinite":
        return better
    if found.older == found.newer:  # a tie, or totals that cannot be compared
        return None
    return better.replace(
        value=found.older,
        last_value=found.newer,
        evaluators=found.evaluators,
        carried=found.carried,
    )


def describe(better: BetterRound) -> str:
    scores = f"{better.metric} {better.value:.4g}"
    if better.last_value is None:
        scores += ", whereas an evaluator got NaN or infinity for the last model"
    else:
        scores += f" instead of {better.last_value:.4g}"
    if better.carried is not None:
        scores += f", counting the last score of {pluralize(better.carried, 'missing evaluator')}"
    elif better.evaluators is not None:
        scores += f", at the {pluralize(better.evaluators, 'evaluator')} that scored both"
    return f"round {better.round} was better ({scores})"


def describe_with_command(training: Training, better: BetterRound, command: str) -> str:
    """`describe`, and how to get the model with `command`, or with the current one if it is ""."""
    flag = f"--round {better.round}"
    advice = f"to get it: {command} {flag}" if command else f"to get it, add {flag}"
    return f"{describe(better)}; {advice if _can_export(training, better) else 'it was not kept'}"


def _can_export(training: Training, better: BetterRound) -> bool:
    """Whether `--round` finds that model, which takes both its file and its path."""
    status = training.status
    has_record = better.round > status.round - training.spec.history
    has_path = has_record or any(one.round == better.round for one in result.list_ranked(training))
    return has_path and result.is_kept(training, better.round)


def choose_criterion(training: Training, *recent: RoundStatus) -> Stop | None:
    """The main metric of status.evaluations and the `recent` rounds, if its direction is known."""
    past = [one.metrics for one in training.status.evaluations or ()]
    past += [one.metrics for one in recent]
    names = main_metric.rank(past, training.spec)
    criterion = main_metric.find_criterion(names[0], training.spec) if names else None
    if criterion is None:
        return None
    return Stop(metric=names[0], mode="Min" if criterion.less_is_better else "Max", patience=1)
