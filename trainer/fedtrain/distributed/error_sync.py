"""Ranks that all raise the same error if one rank fails.

Without a `SyncedRanks`, ranks would wait for ever for the next message of a failed rank. So every
message in a `SyncedRanks` also says whether its sender has failed. If the sender has failed, the other
ranks receive its error instead of a value, and every rank ends with the same error.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import FedtrainError

T = TypeVar("T")


class SyncedRanks:
    """`Ranks` that also tell each other if `act` has failed on one of them."""

    def __init__(self, ranks: Ranks) -> None:
        self._ranks = ranks
        self.rank = ranks.rank
        self.world = ranks.world
        self.group = getattr(ranks, "group", None)  # the group for torch's collectives

    def gather(self, value: Any) -> list[Any]:
        """Like `Ranks.gather`, but raises the error of the first rank that failed."""
        return self._exchange((None, value))

    def broadcast(self, value: Any) -> Any:
        """Like `Ranks.broadcast`, but raises the error of any rank that failed."""
        return self.gather(value if self.rank == 0 else None)[0]

    def on_all_ranks(self, act: Callable[[], T]) -> T:
        """Run `act` on every rank. If one rank fails, all ranks raise the same error."""
        own: FedtrainError | None = None
        try:
            try:
                result = act()
            except FedtrainError as error:
                own = error
            self._exchange((own, None))
        except _RankFailed as failure:
            if own is not None and failure.rank == self.rank:
                raise own from own.__cause__
            raise failure.error from None
        return result

    def _exchange(self, message: tuple[FedtrainError | None, Any]) -> list[Any]:
        messages = self._ranks.gather(message)
        for rank, (error, _) in enumerate(messages):
            if error is not None:
                raise _RankFailed(rank, error)
        return [value for _, value in messages]


class _RankFailed(Exception):
    """The failure of a rank, raised inside `act` when every rank has received the error."""

    def __init__(self, rank: int, error: FedtrainError) -> None:
        super().__init__(str(error))
        self.rank = rank
        self.error = error
