"""Defines the faults that a run can have: they are numbered, drawn from a seed, and described in a
sentence.
"""

import random
from dataclasses import asdict, dataclass
from typing import Any

POSITIONS = ("before", "unanswered", "after")
"""A kill comes before the operator's write is forwarded, after the commit but before the reply, or
between the reply and the next write.
"""

CODES = (409, 429, 500, 503)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault that the proxy causes in a run.

    `at` is the number of the write, request, list or event that the fault hits, from 1.

    - `kill`: the operator dies at `position` of a write. With `stranger`, the next operator has
      another identity, and must wait for the lease to expire. With `listed_before`, its first
      `code` lists of Jobs repeat the last one before that write.
    - `lose`: the proxy drops the reply to a write.
    - `answer`: the proxy answers a request with `code` in the API server's place.
    - `delay`: a request takes `seconds`.
    - `stale`: the proxy answers `code` lists of Jobs with an old answer, from `age` lists earlier.
    - `repeat`: an event of a watch comes twice.
    - `late`: an event of a watch comes `seconds` late.
    - `freeze`: a watch sends no events for `seconds`, and then its connection breaks.
    - `cut`: the connection of a watch breaks in place of an event.
    - `expire`: a watch ends with the error 410 in place of an event.
    """

    kind: str
    at: int
    position: str = ""
    stranger: bool = False
    listed_before: int = 0
    code: int = 0
    seconds: float = 0.0
    age: int = 0

    @property
    def gives_old_lists(self) -> bool:
        return self.kind == "stale" or self.listed_before > 0

    def __str__(self) -> str:
        what = {
            "kill": f"killed {self.position} write {self.at}",
            "lose": f"the reply to write {self.at} is lost",
            "answer": f"request {self.at} is answered with {self.code}",
            "delay": f"request {self.at} takes {self.seconds:g} s",
            "stale": f"list {self.at} and {self.code - 1} more are {self.age} answers old",
            "repeat": f"event {self.at} comes twice",
            "late": f"event {self.at} comes {self.seconds:g} s late",
            "freeze": f"event {self.at} and all others are lost for {self.seconds:g} s",
            "cut": f"the connection breaks in place of event {self.at}",
            "expire": f"410 in place of event {self.at}",
        }[self.kind]
        return what + (", followed by a stranger" if self.stranger else "")

    def document(self) -> dict[str, Any]:
        return {key: value for key, value in asdict(self).items() if value}


COUNTED = {
    "kill": "write",
    "lose": "write",
    "answer": "request",
    "delay": "request",
    "stale": "list",
    **dict.fromkeys(("repeat", "late", "freeze", "cut", "expire"), "event"),
}


def two_crashes(seed: str, writes: int) -> tuple[Fault, ...]:
    """Two kills of the operator at any writes; in every tenth pair, the next operator has another
    identity.
    """
    draw = random.Random(seed)
    first, second = sorted((draw.randint(1, writes), draw.randint(1, writes)))
    stranger = draw.random() < 0.1
    return (
        Fault(kind="kill", at=first, position=draw.choice(POSITIONS), stranger=stranger),
        # The operator often repeats the write in which it was killed, so both kills may hit the
        # same write.
        Fault(kind="kill", at=second + 1, position=draw.choice(POSITIONS)),
    )


def a_mix(seed: str, writes: int) -> tuple[Fault, ...]:
    """Three to eight random faults of any kind."""
    draw = random.Random(seed)
    many = {"write": writes, "request": 5 * writes, "list": writes, "event": 2 * writes}
    found = []
    for _ in range(draw.randint(3, 8)):
        kind = draw.choice(sorted(COUNTED))
        fault = Fault(
            kind=kind,
            at=draw.randint(1, many[COUNTED[kind]]),
            position=draw.choice(POSITIONS) if kind == "kill" else "",
            stranger=kind == "kill" and draw.random() < 0.05,
            seconds=draw.choice((0.3, 1, 3, 11))
            if kind == "delay"
            else draw.choice((1, 3, 8))
            if kind in ("late", "freeze")
            else 0.0,
            code=draw.choice(CODES)
            if kind == "answer"
            else draw.randint(1, 4)
            if kind == "stale"
            else 0,
            age=draw.randint(1, 4) if kind == "stale" else 0,
        )
        found.append(fault)
    return tuple(found)
