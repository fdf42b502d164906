"""Finds the participants with the worst and the best value of each metric."""

from collections.abc import Sequence

from fedoperator.api import status_text
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.status import ParticipantValue, PersonalizedMetric, Spread
from fedoperator.api.task_status import FineTuneStatus, TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.attempts import result_parsing, size_limit
from fedoperator.rounds.scores import scoring
from fedtrain import contract
from fedtrain.contract import Role


def compute(spec: TrainingSpec, evaluations: Sequence[TaskStatus]) -> dict[str, Spread]:
    """For each metric, the evaluators with the worst and the best value."""
    done = [e for e in evaluations if e.state == "Reported"]
    names = contract.select_scores(result_parsing.mean_metrics(spec, evaluations))
    return {name: _metric_spread(spec, name, done) for name in names}


def compare_fine_tuning(spec: TrainingSpec, status: RoundStatus) -> dict[str, PersonalizedMetric]:
    """The total, worst and best value of each metric measured before and after fine-tuning."""
    done = [t for t in status.personalization if t.state == "Reported"]
    before = result_parsing.mean_metrics(spec, [_restrict(t, t.before) for t in done])
    after = result_parsing.mean_metrics(spec, [_restrict(t, t.metrics) for t in done])
    first = scoring.find_scores(status, Role.PERSONALIZE, before=True)
    last = scoring.find_scores(status, Role.PERSONALIZE)
    found = {}
    for name in after:
        spread = _metric_spread(spec, name, [t for t in done if name in t.before])
        is_counted = name in first and name in last
        found[name] = PersonalizedMetric(
            before=(first if is_counted else before)[name],
            after=(last if is_counted else after)[name],
            from_counts=is_counted,
            worst=spread.worst,
            best=spread.best,
        )
    return size_limit.select_metrics(spec, found, contract.METRICS_LIMIT)


def format_worst(spec: TrainingSpec, score: str, evaluations: Sequence[TaskStatus]) -> str:
    """`south accuracy=0.81`: the worst evaluator for kubectl, or empty if there is only one."""
    name = status_text.read_score_metric(score)
    done = [e for e in evaluations if e.state == "Reported" and name in e.metrics]
    if len(done) < 2:
        return ""
    extreme = _metric_spread(spec, name, done).worst
    return f"{extreme.name} {name}={extreme.value:.4g}"


def _restrict(task: FineTuneStatus, metrics: dict[str, float]) -> FineTuneStatus:
    """The task with those of `metrics` that it measured both before and after fine-tuning."""
    common = task.before.keys() & task.metrics.keys()
    return task.replace(metrics={name: v for name, v in metrics.items() if name in common})


def _metric_spread(spec: TrainingSpec, metric: str, done: Sequence[TaskStatus]) -> Spread:
    rising = [
        ParticipantValue(name=e.name, value=e.metrics[metric])
        for e in sorted(done, key=lambda e: (e.metrics.get(metric, 0.0), e.name))
        if metric in e.metrics
    ]
    low, high = rising[0], next(e for e in rising if e.value == rising[-1].value)
    less = spec.less_is_better(metric)
    return Spread(worst=high, best=low) if less else Spread(worst=low, best=high)
