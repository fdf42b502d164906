"""A Prometheus collector that computes each training's metrics from its last reconciled state.

Progress and results come from the status, and participants' values from the rounds that were read.
A participant's series keeps its newest known value, so that it does not vanish between rounds.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Self, get_args

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from fedoperator.api import status_text
from fedoperator.api.activity import Activity, TaskActivity
from fedoperator.api.baseline_status import COLUMNS, Baselines
from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import AggregationStats, Range
from fedoperator.api.status import Phase, TrainingStatus
from fedoperator.api.task_status import TaskState, TaskStatus
from fedoperator.api.training import Training
from fedoperator.controller.metrics.definitions import TRAINING_LABELS, TRAINING_METRICS
from fedoperator.controller.work_queue import Key
from fedoperator.rounds.observed import DOWNLOADING, UPLOADING
from fedoperator.verdicts import guarantee, main_metric
from fedoperator.verdicts.caveats import count_caveats
from fedoperator.verdicts.findings import count_findings
from fedoperator.verdicts.result import find_headline
from fedtrain.contract import BUDGET_SPENT

MAX_REASONS = 20
"""Maximum number of reasons for lost participants that get a time series of their own. A user's
script can report any number of different reasons."""

NOT_OVERHEAD = frozenset({"Suspended", "Evaluating"})

Sample = tuple[str, tuple[str, ...], float]
"""A metric's name without the prefix, its labels besides TRAINING_LABELS, and its value."""


@dataclass(frozen=True, kw_only=True)
class TrainingSnapshot:
    """A training as last reconciled: its status, spec.rounds unless the spec is invalid, and the
    few FederatedRounds that were read, in order. `activity` is newer than that in the status, and
    has all tasks. `budget` and `second_total` are epsilons after all rounds. `training` is None if
    it cannot be reconciled."""

    status: TrainingStatus
    rounds: int | None = None
    records: tuple[FederatedRound, ...] = field(default=())
    activity: Activity | None = None
    budget: float | None = None
    second_total: float | None = None
    training: Training | None = None

    @classmethod
    def from_training(
        cls, training: Training, records: Sequence[FederatedRound], activity: Activity | None = None
    ) -> Self:
        spec = training.spec
        return cls(
            status=training.status,
            rounds=spec.rounds,
            records=tuple(records),
            activity=activity,
            budget=None if spec.budget is None else spec.budget.epsilon,
            second_total=_plan_second_total(training),
            training=training,
        )

    @cached_property
    def result_samples(self) -> list[Sample]:
        """Computed by the first scrape, because judging the baselines of many participants takes a
        while, and most snapshots of a running training are never scraped."""
        return list(_result_samples(self.training, self.records)) if self.training else []


def _plan_second_total(training: Training) -> float | None:
    """With shared noise and a known roster, the epsilon if both key holders' keys leak."""
    spec, known = training.spec, training.status.guarantee
    if known is None or known.colluders is None:
        return None
    leaked = known.exposure.replace(hosted=1, hosted_holders=list(spec.key_holders))
    status = training.status.replace(guarantee=known.replace(exposure=leaked))
    return guarantee.judge_spec(spec, status).epsilon


class TrainingCollector(Collector):
    """Renders the metrics of the snapshots that `OperatorMetrics` keeps up to date."""

    def __init__(self, snapshots: Mapping[Key, TrainingSnapshot]) -> None:
        self._snapshots = snapshots

    def collect(self) -> Iterator[GaugeMetricFamily]:
        families = {
            name: GaugeMetricFamily(
                f"fedtrain_{name}", family.help, labels=[*TRAINING_LABELS, *family.labels]
            )
            for name, family in TRAINING_METRICS.items()
        }
        for (namespace, training), snapshot in list(self._snapshots.items()):
            for name, labels, value in _training_samples(snapshot):
                families[name].add_metric([namespace, training, *labels], value)
        yield from families.values()


def _training_samples(snapshot: TrainingSnapshot) -> Iterator[Sample]:
    status = snapshot.status
    for phase in get_args(Phase):
        yield "training_phase", (phase,), float(phase == status.phase)
    if status.reason:
        yield "training_reason", (status.reason,), 1.0
    yield "training_round", (), status.round
    yield "training_abandoned_rounds", (), len(status.abandoned_rounds or ())
    if snapshot.rounds is not None:
        yield "training_rounds", (), snapshot.rounds
    if status.started_at is not None:
        yield "training_started_timestamp_seconds", (), status.started_at.timestamp()
    if status.global_model is not None:
        yield "global_model_round", (), status.global_model.round
    for metric, value in status.metrics.items():
        yield "global_metric", (metric,), value
        yield "global_metric_from_counts", (metric,), float(metric in status.from_counts)
    if status.evaluated_round is not None:
        yield "global_metric_round", (), status.evaluated_round
    yield from snapshot.result_samples
    for past in status.evaluations or ():
        for metric, value in past.metrics.items():
            yield "global_metric_by_round", (metric, str(past.round)), value
    if (found := status.guarantee) is not None and found.caveat:
        yield "training_epsilon_bound", (), math.inf if found.epsilon is None else found.epsilon
    if snapshot.budget is not None:
        yield "training_epsilon_budget", (), snapshot.budget
    if snapshot.second_total is not None:
        yield "training_epsilon_second_total", (), snapshot.second_total
    if main := _find_main_metric(snapshot):
        yield "training_main_metric", (main,), 1.0
    if status.baselines is not None:
        yield from _baseline_samples(status.baselines, main)
    if snapshot.activity is not None:
        yield from _activity_samples(snapshot.activity)
    if snapshot.records:
        yield from _newest_round_samples(snapshot.records[-1])
        yield from _published_round_samples(snapshot.records)
        yield from _participant_samples(snapshot.records)
        yield from _aggregation_samples(snapshot.records)


def _find_main_metric(snapshot: TrainingSnapshot) -> str:
    """The metric in status.score, or before the first one exists, that of the initial model."""
    status = snapshot.status
    if status.score or status.baselines is None:
        return status_text.read_score_metric(status.score)
    spec = snapshot.training.spec if snapshot.training else None
    return next(iter(main_metric.rank([status.baselines.mean.initial], spec)), "")


def _result_samples(training: Training, rounds: Sequence[FederatedRound]) -> Iterator[Sample]:
    scores = find_headline(training, rounds)
    if scores is None:
        return
    yield "result_round", (), scores.round
    for metric, value in scores.metrics.items():
        yield "result_metric", (metric,), value
    caveats = count_caveats(scores, is_recipe=training.spec.recipe is not None)
    for caveat, count in (caveats | count_findings(scores)).items():
        yield "result_caveat", (caveat,), count
    baselines, stored = scores.baselines, training.status.baselines
    if baselines is None and stored is not None and not stored.mean.together:
        baselines = stored  # only the initial model has been scored
    named = scores.metrics
    if baselines is not None:
        yield from _total_samples("result_baseline_metric", baselines)
        named = named or baselines.mean.initial
    for main in main_metric.rank([named], training.spec)[:1]:
        yield "result_main_metric", (main,), 1.0


def _total_samples(family: str, baselines: Baselines) -> Iterator[Sample]:
    for metric in {name for model in COLUMNS for name in getattr(baselines.mean, model)}:
        is_counted = baselines.has_totals(metric)
        scores = baselines.from_counts if is_counted else baselines.mean
        total = "over all records" if is_counted else "mean over participants"
        for model in COLUMNS:
            if (value := getattr(scores, model).get(metric)) is not None:
                yield family, (model, metric, total), value


def _baseline_samples(baselines: Baselines, main: str) -> Iterator[Sample]:
    yield from _total_samples("baseline_metric", baselines)
    for row in baselines.participants:
        for model in COLUMNS:
            if (value := getattr(row, model).get(main)) is not None:
                yield "participant_baseline_metric", (row.name, model, main), value


def _activity_samples(activity: Activity) -> Iterator[Sample]:
    for what, end in (("round", activity.round_ends_at), ("training", activity.ends_at)):
        if end is not None:
            yield f"{what}_expected_end_timestamp_seconds", (), end.timestamp()
    # A participant may evaluate two models at once, and a series must be unique.
    in_order = sorted(activity.tasks, key=lambda task: task.round)
    for task in {(task.name, task.role): task for task in in_order if task.name}.values():
        yield from _task_samples(task)


def _task_samples(task: TaskActivity) -> Iterator[Sample]:
    labels = task.name, task.role
    yield "task_stage", (*labels, task.stage), 1.0
    if task.speed is not None and task.unit is not None:
        yield "task_speed", (*labels, task.unit), task.speed
    values = {
        "step": task.step,
        "steps": task.total,
        "loss": task.loss,
        "gpu_memory_bytes": task.gpu_memory,
        "expected_end_timestamp_seconds": _to_seconds(task.ends_at),
        "advanced_timestamp_seconds": _to_seconds(task.advanced_at),
    }
    for name, value in values.items():
        if value is not None:
            yield f"task_{name}", labels, value


def _to_seconds(moment: datetime | None) -> float | None:
    return None if moment is None else moment.timestamp()


def _newest_round_samples(rnd: FederatedRound) -> Iterator[Sample]:
    participants, status = rnd.status.participants, rnd.status
    if not status.is_over and status.started_at is not None:
        yield "round_started_timestamp_seconds", (), status.started_at.timestamp()
    yield "round_invited_participants", (), len(participants)
    states = Counter(p.state for p in participants)
    for state in get_args(TaskState):
        yield "round_participants", (state,), states[state]
    for reason, count in _count_by_reason(p for p in participants if p.is_lost):
        yield "round_lost_participants", (reason,), count
    yield "round_retries", (), sum(p.attempt - 1 for p in participants)
    out = rnd.excluded
    yield "round_quarantined", (), len(out)
    for name, until in out.items():
        yield "participant_quarantined_until_round", (name,), until
    for name, lost in rnd.spec.losing.items():
        yield "participant_rounds_lost", (name,), lost
    for name, epsilon in rnd.epsilons.items():
        yield "training_epsilon", (name,), epsilon
    yield "round_quorum_misses", (), status.misses if status.output is None else 0
    for p in participants:
        yield "participant_attempt_failures", (p.name,), p.failures
    missing = dict.fromkeys(out, "Quarantined") | dict.fromkeys(rnd.spec.spent, BUDGET_SPENT)
    missing |= {p.name: p.reason or p.state for p in participants if _is_missing(p)}
    for name, reason in missing.items():
        yield "participant_missing", (name, reason), 1.0


def _is_missing(task: TaskStatus) -> bool:
    return task.is_lost or (task.is_open and task.reason not in ("", DOWNLOADING, UPLOADING))


def _count_by_reason(lost: Iterable[TaskStatus]) -> Iterator[tuple[str, int]]:
    """Number of lost participants for each of the most frequent reasons, and for all other reasons
    together as Other."""
    counts = Counter(p.reason or p.state for p in lost)
    most = counts.most_common(MAX_REASONS)
    yield from most
    if others := counts.total() - sum(count for _, count in most):
        yield "Other", others


def _published_round_samples(rounds: Sequence[FederatedRound]) -> Iterator[Sample]:
    published = [r.status for r in rounds if r.status.phase == "Published"]
    if not published:
        return
    last = published[-1]
    evaluated = [s.durations["Evaluating"] for s in published if "Evaluating" in s.durations]
    durations = dict(last.durations)
    if evaluated:
        durations["Evaluating"] = evaluated[-1]
    for phase, seconds in durations.items():
        yield "round_duration_seconds", (phase,), seconds
    took = sum(s for phase, s in last.durations.items() if phase not in NOT_OVERHEAD)
    accepted = [p for p in last.participants if p.state == "Accepted"]
    trained = [p.seconds for p in accepted if p.seconds is not None]
    if trained:
        yield "round_overhead_seconds", (), max(0.0, took - max(trained))
    if last.accelerators is not None:
        yield "round_accelerator_seconds", ("held",), last.accelerators.held
        yield "round_accelerator_seconds", ("used",), last.accelerators.used


def _participant_samples(rounds: Iterable[FederatedRound]) -> Iterator[Sample]:
    found: dict[tuple[str, tuple[str, ...]], float] = {}
    for rnd in rounds:
        if any(p.weight is not None for p in rnd.status.participants):
            # Whoever has no part in this round's mean must not keep its share of an earlier one.
            found |= {key: 0.0 for key in found if key[0] == "weight"}
        for p in rnd.status.participants:
            found |= dict(_update_samples(p))
            found |= {("metric", (p.name, "train", m)): v for m, v in p.metrics.items()}
        for e in rnd.status.evaluation:
            found |= {("metric", (e.name, "evaluate", m)): v for m, v in e.metrics.items()}
        for t in rnd.status.personalization:
            found |= {("metric", (t.name, "personalize", m)): v for m, v in t.metrics.items()}
    for (name, labels), value in found.items():
        yield f"participant_{name}", labels, value


def _update_samples(p: TaskStatus) -> Iterator[tuple[tuple[str, tuple[str, ...]], float]]:
    values = {"samples": p.samples, "seconds": p.seconds, "weight": p.weight}
    for name, value in {**values, "update_norm": p.norm, "update_cosine": p.cosine}.items():
        if value is not None:
            yield (name, (p.name,)), float(value)


def _aggregation_samples(rounds: Iterable[FederatedRound]) -> Iterator[Sample]:
    states = [Counter(p.state for p in r.status.participants) for r in rounds]
    decided = [count for count in states if count["Accepted"] + count["Rejected"]]
    if decided:
        yield "aggregation_updates", ("accepted",), decided[-1]["Accepted"]
        yield "aggregation_updates", ("rejected",), decided[-1]["Rejected"]
    measured = [
        (r.status.measured, count["Accepted"])
        for r, count in zip(rounds, states, strict=True)
        if r.status.measured is not None
    ]
    if measured:
        yield from _aggregator_stats_samples(*measured[-1])


def _aggregator_stats_samples(measured: AggregationStats, accepted: int) -> Iterator[Sample]:
    yield "aggregation_bytes", (), measured.bytes
    yield "aggregation_seconds", (), measured.seconds
    yield "aggregation_peak_memory_bytes", (), measured.peak_memory
    if accepted:
        yield "aggregation_update_bytes", (), measured.bytes / accepted
    for name, found in (("norm", measured.norms), ("cosine", measured.cosines)):
        for stat in Range.model_fields if found is not None else ():
            yield f"aggregation_update_{name}", (stat,), getattr(found, stat)
    if measured.exchange_free is not None:
        yield "exchange_free_bytes", (), measured.exchange_free
    if measured.exchange_size is not None:
        yield "exchange_size_bytes", (), measured.exchange_size
