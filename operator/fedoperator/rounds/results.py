"""Reads the results that pods report. A pod that reports a false result must harm only its own
participant."""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from fedoperator.api.privacy import Budget
from fedoperator.api.round import Assignment, Candidate, FineTuned, Measured, Range
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds import bounds
from fedoperator.rounds.observed import Trouble
from fedtrain import contract
from fedtrain.contract import Role

A = TypeVar("A", bound=Assignment)
_DIGEST = re.compile(r"(sha256|blake3):[0-9a-f]{64}([+]\1:[0-9a-f]{64})?")
_LARGEST = 1e300


def reported(assignment: A, result: Mapping[str, Any], budget: Budget | None = None) -> A:
    """Mark a task as Reported, with the valid fields of its pod's result. budget: the privacy
    budget, if the task is a training with such a budget; the task's metrics and duration are then
    left out."""
    tuned = isinstance(assignment, FineTuned)
    before = {"before": metrics(result.get("before"))} if tuned else {}
    return assignment.model_copy(
        update=before
        | {
            "state": "Reported",
            "reason": "",
            "message": "",
            "samples": whole(result.get("samples")),
            "seconds": number(result.get("seconds")) if budget is None else None,
            "digest": digest(result),
            "base_model": digest({"digest": result.get("base_model")}),
            "metrics": {} if budget is not None else metrics(result.get("metrics")),
            "epsilon": epsilon(result, budget) or assignment.epsilon,
        }
    )


def kept(role: Role, result: Mapping[str, Any] | None) -> Mapping[str, Any] | None:
    """Keep only the fields of a result that the operator uses, to save memory while resident pods
    run. The result of an aggregation comes from fedtrain's own code and stays as it is."""
    if result is None or role in (Role.AGGREGATE, Role.GATHER):
        return result
    readers: Mapping[str, Callable[[Any], object]] = {
        "digest": lambda given: digest({"digest": given}),
        "base_model": lambda given: digest({"digest": given}),
        "samples": whole,
        "seconds": number,
        "metrics": metrics,
        "before": metrics,
        "epsilon": number,
    }
    return {name: read(result[name]) for name, read in readers.items() if name in result}


def digest(result: Mapping[str, Any]) -> str | None:
    text = result.get("digest")
    return text if isinstance(text, str) and _DIGEST.fullmatch(text) else None


def whole(value: object) -> int | None:
    return value if type(value) is int and 0 <= value < 2**53 else None


def number(value: object) -> float | None:
    """The value if it is a number whose sum over a thousand participants is finite, else None."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        return None
    return float(value) if -_LARGEST < value < _LARGEST else None


def epsilon(result: Mapping[str, Any], budget: Budget | None) -> float | None:
    """The epsilon that a participant's patients have spent. A participant never spends more than
    the budget, so a larger reported epsilon is false."""
    spent = number(result.get("epsilon"))
    fits = budget is not None and spent is not None and 0 < spent <= budget.epsilon
    return float(f"{spent:.4g}") if fits else None


def metrics(value: object) -> dict[str, float]:
    """At most METRICS_LIMIT metrics with valid names and finite values, in order of name."""
    if not isinstance(value, Mapping):
        return {}
    named = {
        name: measured
        for name, raw in sorted(value.items(), key=lambda item: str(item[0]))
        if isinstance(name, str)
        and re.fullmatch(contract.METRIC_NAME.rstrip("$"), name)
        and (measured := number(raw)) is not None
    }
    return dict(list(named.items())[: contract.METRICS_LIMIT])


def rejections(candidates: Sequence[Candidate], result: Mapping[str, Any]) -> dict[str, Trouble]:
    """Participant → why its update was not accepted, from the aggregation's verdicts."""
    verdicts, reasons = result.get("verdicts"), result.get("reasons")
    if not isinstance(verdicts, str) or not isinstance(reasons, Mapping):
        return {}
    details = result.get("details")
    details = details if isinstance(details, Mapping) else {}
    return {
        candidate.name: Trouble(
            reason=str(reasons.get(verdict, "Rejected"))[:80],
            message=str(details.get(candidate.name, ""))[:2048],
        )
        for candidate, verdict in zip(candidates, verdicts, strict=False)
        if verdict != "."
    }


def unsigned(candidates: Sequence[Candidate], result: Mapping[str, Any]) -> dict[str, Trouble]:
    """Participant → why a key holder has refused the signature of the participant's update."""
    names = result.get("unsigned")
    named = names if isinstance(names, list) else []
    sentence = "a key holder found another signature than that of the key in the roster"
    return {
        candidate.name: Trouble(reason="NotSigned", message=sentence)
        for candidate in candidates
        if candidate.name in named
    }


def filled(
    assignment: Assignment, result: Mapping[str, Any], budget: Budget | None = None
) -> Assignment:
    """Add to a task the values that the aggregation read from the update's receipt."""
    known = result.get("filled")
    own = known.get(assignment.name) if isinstance(known, Mapping) else None
    if not isinstance(own, Mapping):
        return assignment
    samples = whole(own.get("samples"))
    return assignment.model_copy(
        update={
            "samples": assignment.samples if samples is None else samples,
            "digest": digest(own) or assignment.digest,
            "epsilon": epsilon(own, budget) or assignment.epsilon,
        }
    )


def measured(result: Mapping[str, Any]) -> Measured:
    return Measured(
        bytes=whole(result.get("bytes")) or 0,
        seconds=number(result.get("seconds")) or 0.0,
        peak_memory=whole(result.get("peakMemory")) or 0,
        residual=number(result.get("residual")),
        norms=_range(result, "norms"),
        cosines=_range(result, "cosines"),
        exchange_free=whole(result.get("exchangeFree")),
        exchange_size=whole(result.get("exchangeSize")),
    )


def measure_sealed(spec: TrainingSpec, result: Mapping[str, Any], updates: int) -> Measured:
    """The measurements of an aggregation that has opened the mean of `updates` sealed updates.

    Participants round each value to a multiple of normBound · participants / 2^30, see
    `fedtrain.sealing.fixedpoint`. Each rounding has a variance of 1/12 of that step squared.
    """
    bound, elements = spec.strategy.norm_bound, whole(result.get("elements"))
    assert bound is not None, "sealed updates have a bound"
    step = bound * len(spec.participants) / 2**30
    error = float(f"{step * math.sqrt(elements / (12 * updates)):.3g}") if elements else None
    mean = number(result.get("meanNorm"))
    update = {"mean_norm": mean, "norm_bound": bound, "rounding_error": error}
    return measured(result).model_copy(update=update)


def _range(result: Mapping[str, Any], name: str) -> Range | None:
    spread = result.get("spread")
    values = spread.get(name) if isinstance(spread, Mapping) else None
    numbers = [number(v) for v in values] if isinstance(values, list) else []
    match numbers:
        case [float() as least, float() as median, float() as most]:
            return Range(least=least, median=median, most=most)
    return None


def compared(accepted: Sequence[Assignment], result: Mapping[str, Any]) -> list[Assignment]:
    """Add to each accepted participant the norm and the cosine of its update, if the result has
    them for all participants."""
    columns = [result.get(name) for name in ("norms", "cosines")]
    norms, cosines = (
        c if isinstance(c, list) and len(c) == len(accepted) else [None] * len(accepted)
        for c in columns
    )
    return [
        p.model_copy(update={"norm": number(norm), "cosine": number(cosine)})
        for p, norm, cosine in zip(accepted, norms, cosines, strict=True)
    ]


def judged(task: A, rejected: Mapping[str, Trouble]) -> A:
    """Mark the task of a participant as Rejected if its reported update is among `rejected`."""
    trouble = rejected.get(task.name)
    if trouble is None or task.state != "Reported":
        return task
    return task.becomes("Rejected", trouble.reason, trouble.message)


def mean(spec: TrainingSpec, evaluations: Sequence[Assignment]) -> dict[str, float]:
    """The mean of each metric over the evaluators that reported it, weighted by spec.weight with
    its limit, as in training. All weights are equal if an evaluator reported no samples."""
    done = [e for e in evaluations if e.state == "Reported"]
    by = spec.weight.by if all(e.samples for e in done) else "Uniform"
    weights = {e.name: contract.weight_of(e.samples or 0, by, spec.weight.max) for e in done}
    result = {}
    for name in {name for e in done for name in e.metrics}:
        values = [(e.metrics[name], weights[e.name]) for e in done if name in e.metrics]
        total = sum(weight for _, weight in values)
        result[name] = sum(value * (weight / total) for value, weight in values)
    return bounds.preferred(spec, dict(sorted(result.items())), contract.METRICS_LIMIT)
