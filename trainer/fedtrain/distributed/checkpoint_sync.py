"""Sync steps: the steps after which all ranks agree whether to save or to stop.

At each sync step the ranks exchange one small message, and agree on the next sync step, about a
second later. So ranks exchange no messages between two sync steps, and no rank can be past the next
sync step. On a GPU, a rank may be many steps ahead of the other ranks; with gradient accumulation,
any number of steps. A participant with a single process has a sync step after every step.
"""

import sys
import time
from dataclasses import dataclass
from typing import Any

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError

INTERVAL_SECONDS = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncMessage:
    """A rank's message at a sync step. next: the proposed next sync step; rank 0 decides."""

    steps: int
    terminated: bool
    due: bool
    next: int


class SyncSteps:
    """The sync steps of a round. next: the next sync step; there is none before `begin`."""

    def __init__(self, ranks: Ranks) -> None:
        self.next = sys.maxsize
        self._ranks = ranks
        self._last = 0, 0.0

    def begin(self, steps: int) -> None:
        self.next = steps + 1
        self._last = steps, time.monotonic()

    def sync(self, steps: int, *, terminated: bool, due: bool) -> tuple[bool, bool]:
        """Return (whether any rank got a SIGTERM, whether rank 0 wants to save); collective.

        Raises ContractError (StepsDisagree) if ranks are at different steps, or one has submitted.
        """
        now = time.monotonic()
        proposed = self._propose_next(steps, now)
        mine = SyncMessage(steps=steps, terminated=terminated, due=due, next=proposed)
        messages = self._ranks.gather(mine)
        check_same_step(messages)
        self.next, self._last = messages[0].next, (steps, now)
        return any(one.terminated for one in messages), messages[0].due

    def _propose_next(self, steps: int, now: float) -> int:
        """The next sync step, after about a second but at most twice as many steps as before."""
        if self._ranks.world == 1:
            return steps + 1
        before, at = self._last
        made = max(1, steps - before)
        fitting = int(made * INTERVAL_SECONDS / max(now - at, 1e-9))
        return steps + max(1, min(2 * made, fitting))


def check_same_step(messages: list[Any]) -> None:
    """Raises ContractError unless all ranks are at the same step, or all ranks submit.

    A rank that has left the loop sends its submission in place of a `SyncMessage`.
    """
    steps = [one.steps if isinstance(one, SyncMessage) else None for one in messages]
    for rank, count in enumerate(steps):
        if count != steps[0]:
            first, other = (
                f"rank {r} {'has submitted' if n is None else f'is at step {n}'}"
                for r, n in ((0, steps[0]), (rank, count))
            )
            raise ContractError(
                "StepsDisagree",
                f"{first}, {other}; all ranks must call rnd.step the same number of times",
            )
