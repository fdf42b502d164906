"""Computes a system's figures from the stamps of the sites' scripts and the counters of the lines.

A cycle lasts from the moment a site's script begins a round until it begins the next one, so it
holds one upload, one aggregation and one download. The line shows when each transfer took place,
which splits the cycle in the same way for every system.
"""

import bisect
import itertools
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

EDGE = 0.005
"""The share of a transfer's bytes that is ignored at each of its ends, since polls and
heartbeats pass at all times."""

Span = tuple[float, float]


class Stamp(NamedTuple):
    """When a site's script began and ended a round, and a fingerprint of the model it got."""

    round: int
    began: float
    ended: float
    fingerprint: float


class Sample(NamedTuple):
    """The bytes that a line had delivered by `time`, as IP packets and as TCP payload."""

    time: float
    wire_up: int
    up: int
    wire_down: int
    down: int


class Phases(NamedTuple):
    """The seconds of a cycle, in order."""

    script: float
    encode: float
    upload: float
    coordinator: float
    download: float
    apply: float


class Traffic(NamedTuple):
    """Bytes on one site's line; the fields are those of `Sample`."""

    wire_up: float
    up: float
    wire_down: float
    down: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    """A system's results.

    Args:
        first_round: Seconds from submitting the training until all updates of round 1 had arrived.
        first_download: The payload that a site received before its first round.
        rounds: Seconds from the last site's beginning of each round to that of the next.
        traffic, phases: Means over the sites and cycles.
    """

    first_round: float
    first_download: float
    rounds: Sequence[float]
    traffic: Traffic
    phases: Phases


def parse_stamps(text: str) -> list[Stamp]:
    return [Stamp(int(number), *map(float, rest)) for number, *rest in _split_lines(text)]


def parse_samples(text: str) -> list[Sample]:
    return [Sample(float(time), *map(int, rest)) for time, *rest in _split_lines(text)]


def _split_lines(text: str) -> list[list[str]]:
    """The words of each complete line; the last line may still be being written."""
    return [line.split() for line in text.split("\n")[:-1]]


def compute(
    submitted: float, stamps: Sequence[Sequence[Stamp]], lines: Sequence[Sequence[Sample]]
) -> Figures:
    """The figures, given each site's stamps and samples. Raises ValueError for a wrong training."""
    check_training(stamps)
    traffic, phases, first_uploads, first_downloads = [], [], [], []
    for own, line in zip(stamps, lines, strict=True):
        first_downloads.append(_cut(line, submitted, own[0].began)[-1].down)
        for this, following in itertools.pairwise(own):
            samples = _cut(line, this.began, following.began)
            upload, download = _find_transfers(samples)
            moments = (this.began, this.ended, *upload, *download, following.began)
            phases.append([later - earlier for earlier, later in itertools.pairwise(moments)])
            traffic.append(samples[-1][1:])
            if this.round == 1:
                first_uploads.append(upload[1])
    beginnings = [max(stamp.began for stamp in same) for same in zip(*stamps, strict=True)]
    return Figures(
        first_round=max(first_uploads) - submitted,
        first_download=statistics.fmean(first_downloads),
        rounds=[later - earlier for earlier, later in itertools.pairwise(beginnings)],
        traffic=Traffic(*map(statistics.fmean, zip(*traffic, strict=True))),
        phases=Phases(*map(statistics.fmean, zip(*phases, strict=True))),
    )


def check_training(stamps: Sequence[Sequence[Stamp]]) -> None:
    """Raise ValueError unless all sites did each round once, from the same, new model."""
    for own in stamps:
        numbers = [stamp.round for stamp in own]
        if numbers != list(range(1, len(stamps[0]) + 1)):
            raise ValueError(f"a site did the rounds {numbers}")
    for same in zip(*stamps, strict=True):
        if any(stamp.fingerprint != same[0].fingerprint for stamp in same):
            raise ValueError(f"the sites got different models in round {same[0].round}")
    for this, following in itertools.pairwise(stamps[0]):
        if this.fingerprint == following.fingerprint:
            raise ValueError(f"round {this.round} did not change the model")


def _cut(line: Sequence[Sample], start: float, end: float) -> list[Sample]:
    """The samples from `start` to `end`, with counters that begin at zero."""
    first, last = (bisect.bisect(line, time, key=lambda s: s.time) for time in (start, end))
    zero = line[first - 1]
    return [
        Sample(sample.time, *(now - then for now, then in zip(sample[1:], zero[1:], strict=True)))
        for sample in line[first - 1 : last]
    ]


def _find_transfers(cycle: Sequence[Sample]) -> tuple[Span, Span]:
    """When a cycle's upload and its download took place."""
    total = cycle[-1]
    if not (total.up and total.down):
        raise ValueError("a round did not use the line in both directions")
    # Each transfer also sends requests or replies the other way, so look for it on its own side of
    # the moment when the upload is furthest ahead.
    turn = max(cycle, key=lambda sample: sample.up / total.up - sample.down / total.down).time
    return (
        _find_span([(sample.time, sample.up) for sample in cycle if sample.time <= turn]),
        _find_span([(s.time, s.down) for s in _cut(cycle, turn, total.time)]),
    )


def _find_span(points: Sequence[tuple[float, int]]) -> Span:
    """When bytes began and ceased to arrive, given their number at each time."""
    times, counts = zip(*points, strict=True)
    start, end = (times[bisect.bisect_left(counts, s * counts[-1])] for s in (EDGE, 1 - EDGE))
    # Put the ignored edges back, at the transfer's mean rate.
    margin = (end - start) * EDGE / (1 - 2 * EDGE)
    return start - margin, end + margin
