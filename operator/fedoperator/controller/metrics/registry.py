"""The Prometheus registries for trainings and for the operator itself.

A training's metrics are computed at every scrape from its status and rounds as last reconciled, so
no counter lives only in memory. They disappear when the training is deleted, and return with its
first reconciliation after a restart.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace

import prometheus_client
from prometheus_client.exposition import generate_latest
from prometheus_client.registry import CollectorRegistry

from fedoperator.api.activity import Activity
from fedoperator.controller.metrics.collector import TrainingCollector, TrainingSnapshot
from fedoperator.controller.work_queue import Key

GAUGES = {
    "queue_keys": "Trainings that the queue knows.",
    "queue_depth": "Trainings that are due for a reconciliation.",
    "queue_oldest_seconds": "Time for which the oldest training has been due or under way.",
    "leader": "1 while this process holds the lease, else 0.",
    "event_loop_lag_seconds": "Current delay of the event loop.",
    "watch_age_seconds": "Age of the oldest open watch.",
}
"""Gauges of the operator that are computed at every scrape: name without the prefix → meaning."""


class OperatorMetrics:
    """Collects all metrics, in two registries: one for trainings and one for the operator."""

    def __init__(self) -> None:
        prometheus_client.disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = registry = CollectorRegistry(auto_describe=False)
        self._snapshots: dict[Key, TrainingSnapshot] = {}
        self._trainings = CollectorRegistry(auto_describe=False)
        self._trainings.register(TrainingCollector(self._snapshots))
        prometheus_client.ProcessCollector(registry=registry)
        self._waits = prometheus_client.Histogram(
            "fedtrain_operator_queue_duration_seconds",
            "Time that a training was due before its reconciliation began.",
            buckets=(0.001, 0.01, 0.1, 0.3, 1, 3, 10, 30, 100),
            registry=registry,
        )
        self._retries = prometheus_client.Counter(
            "fedtrain_operator_queue_retries_total",
            "Reconciliations that were repeated after a failed reconciliation.",
            registry=registry,
        )
        self._reconcile_durations = prometheus_client.Histogram(
            "fedtrain_operator_look_duration_seconds",
            "Duration of one reconciliation of a training.",
            buckets=(0.01, 0.03, 0.1, 0.3, 1, 3, 10, 30),
            registry=registry,
        )
        self._failures = prometheus_client.Counter(
            "fedtrain_operator_look_failures_total",
            "Reconciliations that failed, by the reason of the error; Conflict is harmless.",
            ["reason"],
            registry=registry,
        )
        self._requests = prometheus_client.Counter(
            "fedtrain_operator_api_requests_total",
            "Requests to the API server, by HTTP method, resource and status code; code 0 means no"
            " answer.",
            ["verb", "resource", "code"],
            registry=registry,
        )
        self._latency = prometheus_client.Histogram(
            "fedtrain_operator_api_request_duration_seconds",
            "Time from the start of a request until the API server's answer was read.",
            ["verb"],
            buckets=(0.005, 0.02, 0.1, 0.5, 2, 10),
            registry=registry,
        )
        self._writes = prometheus_client.Counter(
            "fedtrain_operator_writes_total",
            "API server writes for trainings: record, status, create, delete, event or annotate.",
            ["what"],
            registry=registry,
        )
        for what in ("record", "status", "create", "delete", "event", "annotate"):
            self._writes.labels(what)

    def set_training(self, key: Key, snapshot: TrainingSnapshot) -> None:
        self._snapshots[key] = snapshot

    def set_activity(self, key: Key, activity: Activity | None) -> None:
        """Update a training's progress between two reconciliations."""
        if (known := self._snapshots.get(key)) is not None:
            self._snapshots[key] = replace(known, activity=activity)

    def remove_training(self, key: Key) -> None:
        self._snapshots.pop(key, None)

    def observe_wait(self, seconds: float, is_retry: bool) -> None:
        self._waits.observe(seconds)
        if is_retry:
            self._retries.inc()

    def observe_reconcile(self, seconds: float, failure_reason: str | None) -> None:
        self._reconcile_durations.observe(seconds)
        if failure_reason is not None:
            self._failures.labels(failure_reason).inc()

    def observe_request(self, verb: str, resource: str, code: str, seconds: float) -> None:
        self._requests.labels(verb, resource, code).inc()
        self._latency.labels(verb).observe(seconds)

    def count_write(self, what: str) -> None:
        self._writes.labels(what).inc()

    def register_gauge(self, name: str, value: Callable[[], float]) -> None:
        """Register the gauge `name` of GAUGES; `value` is called at every scrape."""
        full = f"fedtrain_operator_{name}"
        gauge = prometheus_client.Gauge(full, GAUGES[name], registry=self.registry)
        gauge.set_function(value)

    def render(self) -> bytes:
        """All metrics in the text format of Prometheus."""
        return generate_latest(self._trainings) + generate_latest(self.registry)

    async def scrape(self) -> bytes:
        """The same text as from `render`, but a thread renders the metrics of trainings. Rendering
        ten thousand participants takes seconds, and the lease must be renewed meanwhile."""
        return await asyncio.to_thread(generate_latest, self._trainings) + generate_latest(
            self.registry
        )
