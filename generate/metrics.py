"""Writes the page with all metrics that the operator and the gateway export."""

from collections.abc import Iterator

from prometheus_client.registry import CollectorRegistry

from fedoperator.controller.metrics.definitions import TRAINING_LABELS, TRAINING_METRICS
from fedoperator.controller.metrics.registry import GAUGES, OperatorMetrics
from fedoperator.sites.gateway.metrics import GatewayMetrics
from generate import HEADER

INTRODUCTION = f"""\
<!-- {HEADER} -->

# Metrics

The operator and the gateway each export Prometheus metrics at `/metrics` on port 8080. Besides
those below, both have the standard `process_*` metrics for memory, CPU time, open files and start
time, such as `process_resident_memory_bytes`.

Training metrics are gauges that the operator reads from the training's status and its latest
FederatedRounds on every scrape, so they survive an operator restart and disappear when the training
is deleted. Round and participant metrics disappear an hour after the training has ended.

The `fedtrain_task_*` metrics exist while a participant's task runs, and are refreshed about every
ten seconds. Its own pods report them, and nothing checks them. A task has at most eight series, and
no label names a step or an attempt, so a long training has no more series than a short one.

The `namespace` label is the training's namespace, so set `honor_labels: true` in Prometheus. Two
replicas may briefly export the same training, so aggregate over them with `max`.

| Name | Type | Labels | Unit | Meaning | From |
|---|---|---|---|---|---|
"""
UNITS = {"timestamp_seconds": "seconds since 1970", "seconds": "seconds", "bytes": "bytes"}
_PROCESS, _GATEWAY = "the operator's process", "the gateway's process"

Row = tuple[str, str, tuple[str, ...], str, str]
"""A row of the page's table: name, type, labels, meaning and source of a metric."""


def rows() -> Iterator[Row]:
    """A row for each metric; the metrics of trainings come first."""
    for name, family in TRAINING_METRICS.items():
        yield (
            f"fedtrain_{name}",
            "gauge",
            (*TRAINING_LABELS, *family.labels),
            family.help,
            family.source,
        )
    telemetry = OperatorMetrics()
    for name in GAUGES:
        telemetry.register_gauge(name, lambda: 0)
    telemetry.observe_reconcile(0, "Conflict")
    telemetry.observe_request("GET", "jobs", "200", 0)
    yield from _exported(telemetry.registry, _PROCESS)


def gateway_rows() -> Iterator[Row]:
    """A row for each metric that the gateway exports."""
    metrics = GatewayMetrics(lambda: ())
    metrics.count(200, 0, 0)
    yield from _exported(metrics.registry, _GATEWAY)


def _exported(registry: CollectorRegistry, source: str) -> Iterator[Row]:
    """A row for each metric of a process. Each metric must have a value already, because its labels
    come from its values.
    """
    for found in registry.collect():
        name = f"{found.name}_total" if found.type == "counter" else found.name
        labels = {label: None for sample in found.samples for label in sample.labels}
        own = tuple(label for label in labels if label != "le")
        yield name, found.type, own, found.documentation, source


def files() -> dict[str, str]:
    return {"docs/reference/metrics.md": page()}


def page() -> str:
    return INTRODUCTION + "".join(
        f"| `{name}` | {kind} | {', '.join(labels)} | {_unit(name)} | {meaning} | {source} |\n"
        for name, kind, labels, meaning, source in (*rows(), *gateway_rows())
        if not name.startswith("process_")  # only Linux has them, and any system writes this page
    )


def _unit(name: str) -> str:
    base = name.removesuffix("_total")
    return next((unit for suffix, unit in UNITS.items() if base.endswith(suffix)), "")
