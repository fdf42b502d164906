"""Decides from what a script did in two tasks whether it has a habit that goes wrong in rounds."""

import hashlib
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from fedtrain.contract import FEWER_STEPS, SAME_BATCHES, SCHEDULE_RESTARTS
from fedtrain.participant.script_checks.history import History, Splits, Trace

HEAD = 16
"""How many of its first indices identify an order."""

_WHOLE_EPOCH = 0.9
"""The share of the records that counts as an epoch, whose last batch may be dropped."""

_FEWEST_ORDERS = 10**6
"""With fewer possible orders, two rounds could begin alike by chance."""

_COLLAPSE = 4

Shape = tuple[int, ...]


@dataclass(slots=True)
class Pass:
    """One iteration over a sampler that shuffles `size` records."""

    size: int
    head: list[int] = field(default_factory=list)
    drawn: int = 0
    steps: int = 0
    """The optimizer steps that directly followed a draw."""


@dataclass(slots=True)
class Rates:
    """The course of the learning rate over a round's steps."""

    first: float
    last: float
    is_rising: bool = False
    has_fallen: bool = False
    second: float | None = None

    def add(self, rate: float) -> None:
        if self.second is None and rate != self.first:
            self.second = rate
        self.is_rising = rate > self.last
        self.has_fallen |= rate < self.last
        self.last = rate


@dataclass(frozen=True, slots=True, kw_only=True)
class Advance:
    """The latest step of a scheduler, which followed `steps` optimizer steps."""

    steps: int
    position: float
    is_first: bool
    is_function: bool
    """Whether the rate is any function of the step, which may include the round's number."""


def fingerprint(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:16]


def summarize_order(passes: Sequence[Pass], steps: int) -> tuple[str | None, int]:
    """`Trace.order` and `Trace.drawn` of a round with these passes and optimizer steps."""
    if steps:
        passes = [one for one in passes if one.steps]
    # In a loop without a sampler, a step also follows each validation, and a look at one batch.
    fed_steps = sum(one.steps for one in passes)
    if not passes or fed_steps < min(steps, 2) or fed_steps < steps / 2:
        return None, 0
    size = max(passes, key=lambda one: one.drawn).size
    lengths: dict[tuple[int, ...], int] = {}
    for one in passes:
        if one.size == size:
            head = tuple(one.head)
            lengths[head] = max(one.drawn, lengths.get(head, 0))
    drawn = sum(lengths.values())
    if drawn >= _WHOLE_EPOCH * size or math.perm(size, min(drawn, HEAD)) < _FEWEST_ORDERS:
        return None, 0
    return fingerprint(sorted(lengths)), drawn


def summarize_schedule(rates: Rates, following: float, advance: Advance | None) -> str | None:
    """`Trace.schedule` of a round that leaves its optimizer with the rate `following`."""
    if advance is not None and advance.is_first:
        is_flat = advance.is_function and following == rates.first
        if not is_flat:
            return fingerprint([rates.first, advance.position])
    # A scheduler sets the next rate after a step. A hand-written one may do so before the next.
    is_rising = following > rates.last or (advance is None and rates.is_rising)
    if is_rising and not rates.has_fallen:
        return fingerprint(rates.first)
    return None


def compare_rounds(history: History, trace: Trace) -> Iterator[str]:
    """The reasons to warn of a round, given the earlier ones."""
    previous = history.trace
    # A script that skips the records of earlier rounds draws more each time.
    if trace.order and trace.order == previous.order and trace.drawn <= previous.drawn:
        yield SAME_BATCHES
    # One short round may be the rest of a plan. Steps that are compiled or replayed count as none.
    few = history.first_steps / _COLLAPSE
    if 0 < trace.steps <= few and (trace.steps == 1 or previous.steps <= few):
        yield FEWER_STEPS
    is_repeated = trace.schedule and trace.schedule == previous.schedule
    if is_repeated or _has_lost_rate(previous, trace):
        yield SCHEDULE_RESTARTS


def _has_lost_rate(previous: Trace, trace: Trace) -> bool:
    """Whether a round began at the old rate again, although the one before had left a new one."""
    if not previous.rates or not trace.rates:
        return False
    old = previous.rates[0]
    if previous.left_rate == old or trace.rates[0] != old:
        return False
    if len(previous.rates) == 1:  # no step has had the new rate
        return True
    # A deliberate decay takes the same course in each round of the same length. A schedule that
    # counts the epochs of all rounds jumps ahead instead, once it sets its next rate.
    # But any warm-up may begin at zero.
    return old != 0 and trace.steps == previous.steps and trace.rates != previous.rates


def has_second_module(
    stepped: Sequence[Shape], others: Sequence[Shape], outside: Iterable[Sequence[Shape]]
) -> bool:
    """Whether the script trains parameters beside the model's that are no copies of them.

    Args:
        stepped: The shapes of the model's trainable parameters that an optimizer has stepped.
        others: Those of the rest, for which an optimizer may keep copies in float32.
        outside: For each optimizer, the shapes of its parameters that are not in the model.
    """
    whole, unstepped = Counter([*stepped, *others]), Counter(others)
    groups = map(Counter, outside)
    return bool(stepped) and any(group != whole and not group <= unstepped for group in groups)


def has_other_split(earlier: Splits, splits: Splits) -> bool:
    """Whether a task has split some data differently, and not just more or less often."""
    for name in earlier.keys() & splits.keys():
        before = set(earlier[name])
        now = set(splits[name])
        if before - now and now - before:
            return True
    return False
