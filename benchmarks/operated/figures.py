"""Computes the benchmark's results from the requests to the API server, and from samples of the
operator's memory and processor time.
"""

import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from benchmarks.operated.audit import Request
from benchmarks.operated.process import Sample

LEASES = "leases"


def percentile(values: Iterable[float], part: int) -> float:
    """The percentile by nearest rank: the smallest value that at least `part` percent of the values
    do not exceed.
    """
    ordered = sorted(values)
    return ordered[-(-len(ordered) * part // 100) - 1]


def writes(requests: Sequence[Request]) -> list[Request]:
    """The operator's write requests to the API server, except those for its lease."""
    return [r for r in requests if r.by_operator and r.writes and r.resource != LEASES]


def list_progress_writes(requests: Sequence[Request]) -> list[tuple[Request, float]]:
    """The writes of a training's status that changed only its progress, each with the seconds since
    the write before."""
    found, last = [], dict[str, Request]()
    for r in writes(requests):
        if r.resource == "federatedtrainings/status" and r.code < 400:
            before, last[r.name] = last.get(r.name), r
            if before and {**before.status, "activity": None} == {**r.status, "activity": None}:
                found.append((r, r.at - before.at))
    return found


def reactions(requests: Sequence[Request]) -> list[float]:
    """For each Job, the seconds from its end to the operator's first write that can take this end
    into account.

    The operator learns that a Job has ended when it lists the Jobs after this end. The operator's
    reaction to a Job's end is its first write about the training after a list that can show the Job
    as ended. A list that the operator requested before the Job's end was stored may still show the
    Job as running. If a list may still show an ended Job as running, `reactions` counts the next
    reconciliation's first write, if there is one.
    """
    looks: dict[str, list[Request]] = defaultdict(list)
    acts = _times(writes(requests))
    for r in requests:
        if r.looks:
            looks[r.training].append(r)
    found, seen = [], set()
    for r in requests:
        if not r.ends or r.name in seen:
            continue
        seen.add(r.name)
        knowing = [x.at for x in looks[r.training] if x.until > r.until]
        if len(knowing) > 1 and knowing[0] <= r.at:
            begun, over = [*knowing, math.inf][1:3]
            if any(begun < t < over for t in acts[r.training]):
                knowing = knowing[1:]
        act = next((t for t in acts[r.training] if knowing and t > knowing[0]), None)
        if act is not None:
            found.append(act - r.until)
    return found


def turns(requests: Sequence[Request]) -> list[float]:
    """Seconds from the end of a training's Job until the operator creates the training's next Job.

    If several Jobs of a training end before a new Job, only the last end counts, since the new Job
    waited for the last one.
    """
    made: dict[str, list[float]] = defaultdict(list)
    ends: dict[str, list[float]] = defaultdict(list)
    seen = set()
    for r in requests:
        if r.by_operator and r.verb == "create" and r.resource == "jobs":
            made[r.training].append(r.at)
        elif r.ends and r.name not in seen:
            seen.add(r.name)
            ends[r.training].append(r.until)
    found = []
    for training, moments in made.items():
        for end, after in _pairs(ends[training]):
            nexts = [m for m in moments if end < m and (after is None or m <= after)]
            found += [min(nexts) - end] if nexts else []
    return found


def _pairs(values: Sequence[float]) -> Iterator[tuple[float, float | None]]:
    ordered = sorted(values)
    yield from zip(ordered, [*ordered[1:], None], strict=True)


def _times(requests: Iterable[Request]) -> dict[str, list[float]]:
    found: dict[str, list[float]] = defaultdict(list)
    for r in requests:
        found[r.training].append(r.at)
    return found


def closest(requests: Iterable[Request]) -> float:
    """The shortest time in seconds between two requests about the same training."""
    gaps = [
        after - before
        for moments in _times(requests).values()
        for before, after in itertools.pairwise(moments)
    ]
    return min(gaps)


def processor(samples: Sequence[Sample], since: float, until: float) -> float:
    """Processor seconds that the operator used between two moments."""
    within = [s for s in samples if since <= s.at <= until]
    return within[-1].processor - within[0].processor


def processor_per_look(
    samples: Sequence[Sample], looks: Sequence[float], window: float
) -> list[float]:
    """The operator's processor seconds for each reconciliation, as the mean of each stretch of
    `window` seconds with reconciliations.

    The processor seconds include all work of the operator's process, such as watches and garbage
    collection.
    """
    found, start = [], samples[0]
    for s in samples[1:]:
        if s.at - start.at >= window:
            count = sum(start.at <= look < s.at for look in looks)
            found += [(s.processor - start.processor) / count] if count else []
            start = s
    return found
