"""Check the samples and metrics that a script submits, and compare the samples of its ranks."""

import math
import operator
import re
from collections.abc import Mapping
from typing import Any

import numpy as np

from fedtrain.contract import (
    METRIC_NAME,
    METRICS_LIMIT,
    TEXT_METRICS,
    Counts,
    TextCounts,
    limit_metrics,
)
from fedtrain.errors import ContractError, DataError, FedtrainError
from fedtrain.log import log
from fedtrain.participant.publishing.submission import Submission
from fedtrain.participant.sample_answers import SampleAnswers

MAX_SAMPLES = 2**53
"""Largest number of samples: the aggregator's weights are doubles, which are exact up to 2**53."""


def submitted_twice_error() -> ContractError:
    return ContractError("SubmittedTwice", "rnd.submit was called twice in one round")


def check_submissions(results: list[Any], rank: int, *, private: bool = False) -> Submission:
    """Return rank 0's submission if every rank submitted the same number of samples.

    Raises this rank's own error if it has one, else the error of the first rank that failed.
    private: whether the round has a privacy budget. Its update is then weighted by the noisy number
    of patients, and comparing the script's counts would only put them into an error's text.
    """
    for one in (results[rank], *results):
        if isinstance(one, FedtrainError):
            raise one
    first: Submission = results[0]
    for other, submission in enumerate(results):
        if submission.samples != first.samples and not private:
            raise ContractError(
                "SamplesDisagree",
                f"ranks disagree on samples: rank 0 passed {first.samples}, rank {other} passed "
                f"{submission.samples}; each must pass the participant's total over all ranks",
            )
    return first


def format_metrics(metrics: Mapping[str, float]) -> str:
    """The metrics as a text for the log."""
    return " ".join(f"{name}={value:.4g}" for name, value in metrics.items())


def clean_metrics(metrics: Any, *, private: bool = False) -> dict[str, float]:
    """Return metrics as floats; leave out and log each metric that is not a finite number.

    private: whether the metrics have to stay secret; the log then says nothing about their values.
    """
    checked: dict[str, float] = {}
    if not isinstance(metrics, Mapping):
        kind = type(metrics).__name__
        log(f'ignoring metrics, which is a {kind}; pass a dict such as {{"loss": 0.5}}')
        return checked
    for name, value in metrics.items():
        number = _to_float(value)
        if not _is_valid_name(name):
            why = "the name is not one line of at most 64 characters"
        elif number is None or not math.isfinite(number):
            why = f"{value!r:.40} is not a finite number"
        elif name not in limit_metrics(checked | {name: number}):
            why = f"a round has at most {METRICS_LIMIT} metrics"
        else:
            checked[name] = number
            continue
        if not private:
            log(f"ignoring metrics[{name!r:.80}]: {why}")
    return checked


def parse_evaluation(metrics: Any, *, private: bool = False) -> tuple[dict[str, float], int]:
    """Check the result of `evaluate`; return its metrics and its number of samples (default: 1).

    private: whether the result has to stay secret, also from the log and from errors.
    """
    if not isinstance(metrics, Mapping):
        message = f"evaluate(model) returned a {type(metrics).__name__}; return a dict of metrics"
        raise ContractError("BadMetric", message)
    rest = {name: v for name, v in metrics.items() if not isinstance(v, SampleAnswers)}
    samples = parse_samples(rest.pop("samples", 1), private=private)
    if (counts := find_counts(rest)) is not None:
        del rest["counts"]
        scores = counts.compute_scores()
        rest = scores | rest | scores  # they come first, so that the limit never drops them
    return clean_metrics(rest, private=private), samples


def list_not_finite(metrics: Mapping[Any, Any]) -> list[str]:
    """The valid names of the metrics that are NaN or infinite, which `clean_metrics` leaves out."""
    numbers = {name: _to_float(value) for name, value in metrics.items() if _is_valid_name(name)}
    counts = find_counts(metrics)
    if isinstance(counts, TextCounts) and counts.records and counts.tokens:
        scores = counts.compute_scores()  # which omits those that are not finite
        numbers |= {name: scores.get(name, math.nan) for name in TEXT_METRICS}
    return [name for name, one in numbers.items() if one is not None and not math.isfinite(one)]


def _to_float(value: Any) -> float | None:
    try:
        # torch warns if a tensor with a gradient is converted to a number.
        return float(value.detach() if hasattr(value, "detach") else value)
    except TypeError, ValueError, OverflowError, RuntimeError:
        return None


def _is_valid_name(name: object) -> bool:
    return isinstance(name, str) and re.fullmatch(METRIC_NAME.rstrip("$"), name) is not None


def find_counts(result: Mapping[str, Any]) -> Counts | None:
    """The counts in a result of `evaluate`, if it has any."""
    counts = result.get("counts")
    return counts if isinstance(counts, Counts) else None


def parse_samples(samples: Any, *, private: bool = False) -> int:
    """Return `samples` as an int; a whole float is allowed, as a sum of lengths may be a float.

    private: whether the number has to stay secret. Errors then leave it out, and 0 is no error.
    """
    given = f"samples (a {type(samples).__name__})" if private else f"samples={samples!r}"
    try:
        whole = isinstance(samples, float | np.floating) and float(samples).is_integer()
        count = int(samples) if whole else operator.index(samples)
    except TypeError as error:
        raise ContractError("BadSamples", f"{given} is not an integer") from error
    if isinstance(samples, bool) or count < 0:
        raise ContractError("BadSamples", f"{given} must be a positive integer")
    if count > MAX_SAMPLES:
        raise ContractError("BadSamples", f"{given} is more than 2**53")
    if count == 0 and not private:
        raise DataError("NoSamples", "samples=0: this participant has no data to train on")
    return count
