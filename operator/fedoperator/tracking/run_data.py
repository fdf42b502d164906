"""Maps a training to a tracker's run, and each round to a step with values such as global/accuracy.
The names are listed in docs/reference/tracked-metrics.md."""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from pydantic.alias_generators import to_camel

from fedoperator.api import task_status
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.api.validation import immutability
from fedoperator.common.formatting import seconds_between, truncate
from fedoperator.common.redaction import hide_secrets
from fedoperator.rounds.scores import evaluation
from fedoperator.rounds.scores.totals import Totals
from fedoperator.verdicts import attendance, findings, guarantee, membership_risk, memorization
from fedoperator.verdicts.caveats import count_caveats
from fedoperator.verdicts.result import Result, find_result
from fedtrain import contract

MAX_PARTICIPANTS = 64
"""Trainings with more participants than this log only sums and means."""

MAX_PARAMS = 200
"""Parameters beyond this number, counting nested ones, are not logged."""

MAX_TEXT = 500
"""Maximum number of characters of a parameter or a tag, which every version of MLflow accepts."""

STEP_MARKER = "round/invited"
"""Name of the value that every step has: the number of invited participants."""

RESULT_MARKER = "model/round"
"""Name of the value that every result has: the round that published it."""

CAVEATS_TAG = "fedtrain.model.caveats"

State = Literal["Running", "Succeeded", "Failed"]
_NOT_TRACKED = frozenset({"exchange"})


@dataclass(frozen=True, slots=True, kw_only=True)
class TrackedRun:
    """A training as a tracker's run. `params` are the spec's immutable fields.

    `result` has the values of the delivered model, at the last step. It is None until the training
    has succeeded, because a tracker cannot take a value back.
    """

    uid: str
    name: str
    namespace: str
    experiment: str
    state: State
    started_at: datetime | None
    finished_at: datetime | None
    params: Mapping[str, str]
    tags: Mapping[str, str]
    result: Step | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """A finished round as a step of a run. `at` is when its model was published."""

    number: int
    at: datetime
    values: Mapping[str, float]
    tags: Mapping[str, str]


def build_run(training: Training) -> TrackedRun:
    status, configured = training.status, training.spec.tracking
    mlflow = configured.mlflow if configured is not None else None
    final_state: State = "Succeeded" if status.phase == "Succeeded" else "Failed"
    result = find_result(training)
    return TrackedRun(
        uid=training.uid,
        name=training.name,
        namespace=training.namespace,
        experiment=(mlflow.experiment if mlflow is not None else None) or training.name,
        state=final_state if status.terminal else "Running",
        started_at=status.started_at,
        finished_at=status.finished_at,
        params=_params(training),
        tags=_qualify(_tags(training, result)),
        result=_build_result_step(training, result),
    )


def _build_result_step(training: Training, result: Result | None) -> Step | None:
    status = training.status
    if result is None or status.phase != "Succeeded" or status.finished_at is None:
        return None
    values = dict(_add_prefix("result", result.metrics))
    caveats = count_caveats(result, is_recipe=training.spec.recipe is not None)
    values |= _add_prefix("model", caveats | findings.count_findings(result))
    values[RESULT_MARKER] = result.round
    return Step(number=status.round, at=status.finished_at, values=values, tags={})


def is_final(training: Training, record: FederatedRound) -> bool:
    """Whether the FederatedRound of a round has its final content."""
    status, number, spec = record.status, record.spec.round, training.spec
    if training.status.terminal or status.phase == "Abandoned":
        return True
    if status.phase != "Published":
        return False
    if spec.fine_tune is not None and number >= training.status.round:
        return False
    # The evaluation of a model ends during the next round at the latest.
    if number < training.status.round - 1:
        return True
    # A spent budget can end the training early, and the last model is always evaluated.
    if spec.budget is not None:
        return False
    # The model before an abandoned round is always evaluated, too.
    if spec.key_holders and spec.evaluation is not None and number and not status.evaluation:
        return False
    return not evaluation.is_pending(training, number, status)


def build_step(training: Training, record: FederatedRound) -> Step:
    """Turn a finished round into a step of a run."""
    status = record.status
    abandoned_at = status.phase_since if status.abandoned is not None else None
    ended = status.published_at or abandoned_at or training.status.finished_at or status.started_at
    assert ended is not None, "a round that is over has begun"
    return Step(
        number=record.spec.round,
        at=ended,
        values=dict(_values(training, record)),
        tags=_qualify(_lineage(training, record)),
    )


def _values(training: Training, record: FederatedRound) -> Iterator[tuple[str, float]]:
    status, spec = record.status, training.spec
    yield from _add_prefix("global", status.metrics)
    yield from _add_prefix("all-records", {n: status.metrics[n] for n in status.from_counts})
    yield from _add_prefix("worst", {name: s.worst.value for name, s in status.spread.items()})
    yield from _add_prefix("best", {name: s.best.value for name, s in status.spread.items()})
    if (risk := membership_risk.measure(status)) is not None:
        yield "round/membership_risk", float(risk.participants)
    accepted = [p for p in status.participants if p.state == "Accepted"]
    reported = {name for p in accepted for name in p.metrics}
    trained = {name: status.training_metric(name) for name in reported}
    yield from _add_prefix("train", {name: v for name, v in trained.items() if v is not None})
    if len(spec.participants) <= MAX_PARTICIPANTS:
        for p in status.participants:
            yield from _participant_values(p)
        for e in status.evaluation:
            yield from _add_prefix(f"evaluation/{e.name}", e.metrics)
    for name, tuned in status.personalized.items():
        ends = {"worst": tuned.worst.value, "best": tuned.best.value}
        yield from _add_prefix(
            f"personalized/{name}", {"before": tuned.before, "after": tuned.after, **ends}
        )
    if status.measured is not None:
        measured = status.measured
        yield "aggregation/bytes", float(measured.bytes)
        yield "aggregation/seconds", measured.seconds
        yield "aggregation/peak_memory", float(measured.peak_memory)
        if measured.residual is not None:
            yield "aggregation/residual", measured.residual
        if measured.mean_norm is not None:
            yield "aggregation/mean_norm", measured.mean_norm
    if (seconds := seconds_between(status.started_at, status.published_at)) is not None:
        yield "round/seconds", seconds
    states = Counter(p.state for p in status.participants)
    yield from _add_prefix(
        "round", {state.lower(): float(states[state]) for state in task_status.LOST}
    )
    yield "round/accepted", float(len(accepted))
    if not spec.shares_noise:
        yield "round/samples", float(sum(p.samples or 0 for p in accepted))
    yield "round/failures", float(sum(p.failures for p in status.participants))
    yield "round/quarantined", float(len(record.excluded))
    yield "round/misses", float(status.misses)
    if spec.key_holders:
        yield "round/abandoned", float(status.abandoned is not None)
    yield STEP_MARKER, float(len(status.participants))


def _participant_values(p: TaskStatus) -> Iterator[tuple[str, float]]:
    yield from _add_prefix(f"participant/{p.name}", p.metrics)
    yield f"accepted/{p.name}", float(p.state == "Accepted")
    for name in ("samples", "weight", "seconds", "epsilon"):
        value = getattr(p, name)
        if value is not None:
            yield f"{name}/{p.name}", float(value)


def _add_prefix(subject: str, values: Mapping[str, float]) -> Iterator[tuple[str, float]]:
    for name, value in sorted(values.items()):
        yield f"{subject}/{name}", value


def _params(training: Training) -> dict[str, str]:
    document = hide_secrets(training.effective_spec.to_dict())
    flat: dict[str, str] = {}
    for field in immutability.IMMUTABLE_FIELDS:
        path = [to_camel(name) for name in field.split(".")]
        value: Any = document
        for name in path:
            value = value.get(name, {})
        if path[0] not in _NOT_TRACKED:
            for key, text in _flatten(".".join(path), value):
                flat.setdefault(key, text)
    return dict(list(flat.items())[:MAX_PARAMS])


def _flatten(name: str, value: Any) -> Iterator[tuple[str, str]]:
    """Flatten nested keys with dots, and encode values other than strings as JSON."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _flatten(f"{name}.{key}", inner)
    elif value is not None:
        text = value if isinstance(value, str) else json.dumps(value, sort_keys=True)
        yield re.sub(r"[^A-Za-z0-9_.\- ]", "_", name)[:250], truncate(text, MAX_TEXT)


def _tags(training: Training, result: Result | None) -> dict[str, str]:
    status = training.status
    caveat = guarantee.judge_training(training).caveat
    model = result.model if result else None
    optional = {"epsilon.caveat": caveat}
    # A tracker charts the counts of all rounds, even if the result itself was not checked.
    if rounds := memorization.describe_rounds(training):
        optional["memorization"] = f"{rounds[-1]}. {contract.MEMORIZATION_CAVEAT}"
    return {
        "uid": training.uid,
        "training": f"{training.namespace}/{training.name}",
        "version": contract.VERSION,
        "phase": status.phase,
        "reason": status.reason,
        "message": status.message,
        "progress": status.progress,
        "participants": ", ".join(p.name for p in training.spec.participants),
        "model.round": str(model.round) if model else "",
        "model.digest": model.digest if model else "",
        "model.path": model.path if model else "",
        "model.metrics": Totals.from_scores(result).format(", ") if result else "",
        "model.caveats": "; ".join(findings.list_with_caveats(result)) if result else "",
        "model.base": (model.base_model or "") if model else "",
    } | {name: text for name, text in optional.items() if text}


def _lineage(training: Training, record: FederatedRound) -> dict[str, str]:
    """A round's tags: the initial model's digest, why it was abandoned, or who was missing."""
    status, number = record.status, record.spec.round
    if number == 0:
        return {"initial.digest": status.global_model.digest if status.global_model else ""}
    if status.abandoned is not None:
        return {"abandoned": f"round {number}: {status.abandoned.reason}"}
    lost = [f"{a.name} ({a.reason})" for a in attendance.list_absences(training.spec, record)]
    return {"missing": f"round {number}: {', '.join(lost)}"} if lost else {}


def _qualify(tags: Mapping[str, str]) -> dict[str, str]:
    return {f"fedtrain.{name}": truncate(value, MAX_TEXT) for name, value in tags.items()}
