"""A Prometheus collector that computes each training's metrics from its last reconciled state.

Progress and results come from the status, and participants' values from the rounds that were read.
A participant's series keeps its newest known value, so that it does not vanish between rounds.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import get_args

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from fedoperator.api.activity import Activity
from fedoperator.api.round import AggregationStats, FederatedRound, Range, TaskState, TaskStatus
from fedoperator.api.status import Phase, TrainingStatus
from fedoperator.controller.metrics.definitions import TRAINING_LABELS, TRAINING_METRICS
from fedoperator.controller.work_queue import Key
from fedoperator.rounds import quarantine

MAX_REASONS = 20
"""Maximum number of reasons for lost participants that get a time series of their own. A user's
script can report any number of different reasons."""

NOT_OVERHEAD = frozenset({"Suspended", "Evaluating"})

Sample = tuple[str, tuple[str, ...], float]
"""A metric's name without the prefix, its labels besides TRAINING_LABELS, and its value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingSnapshot:
    """A training as last reconciled: its status, spec.rounds unless the spec is invalid, and the
    few FederatedRounds that were read, in order."""

    status: TrainingStatus
    rounds: int | None = None
    records: tuple[FederatedRound, ...] = field(default=())
    activity: Activity | None = None


class TrainingCollector(Collector):
    """Renders the metrics of the snapshots that `OperatorMetrics` keeps up to date."""

    def __init__(self, snapshots: Mapping[Key, TrainingSnapshot]) -> None:
        self._snapshots = snapshots

    def describe(self) -> Iterable[GaugeMetricFamily]:
        return _build_families().values()

    def collect(self) -> Iterator[GaugeMetricFamily]:
        families = _build_families()
        for (namespace, training), snapshot in list(self._snapshots.items()):
            for name, labels, value in _training_samples(snapshot):
                families[name].add_metric([namespace, training, *labels], value)
        yield from families.values()


def _build_families() -> dict[str, GaugeMetricFamily]:
    return {
        name: GaugeMetricFamily(
            f"fedtrain_{name}", family.help, labels=[*TRAINING_LABELS, *family.labels]
        )
        for name, family in TRAINING_METRICS.items()
    }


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
    if (found := status.guarantee) is not None and found.caveat:
        yield "training_epsilon_bound", (), math.inf if found.epsilon is None else found.epsilon
    if snapshot.records:
        yield from _newest_round_samples(snapshot.records[-1])
        yield from _published_round_samples(snapshot.records)
        yield from _participant_samples(snapshot.records)
        yield from _aggregation_samples(snapshot.records)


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
    out = quarantine.list_excluded(rnd)
    yield "round_quarantined", (), len(out)
    for name, until in out.items():
        yield "participant_quarantined_until_round", (name,), until
    for name, lost in rnd.spec.losing.items():
        yield "participant_rounds_lost", (name,), lost
    for name, epsilon in rnd.epsilons.items():
        yield "training_epsilon", (name,), epsilon
    yield "round_quorum_misses", (), status.misses
    for p in participants:
        yield "participant_attempt_failures", (p.name,), p.failures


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
