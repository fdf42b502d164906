"""Makes all ranks raise the same error if one of them fails.

Ranks would otherwise wait forever for a failed rank's next message. So every message also says
whether its sender has failed, and if so the others receive its error instead of a value.
"""

from collections.abc import Callable
from typing import Any, cast

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import FedtrainError
from fedtrain.log import log


class SyncedRanks:
    """`Ranks` that also tell each other when one of them has failed."""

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

    def on_all_ranks[T](self, act: Callable[[], T]) -> T:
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

    def on_rank_zero[T](self, act: Callable[[], T]) -> T:
        """Run `act` on rank 0, and return its result or raise its error on all ranks."""
        own: FedtrainError | None = None
        try:
            result = act() if self.rank == 0 else None
        except FedtrainError as error:
            own, result = error, None
        received, result = self.broadcast((own, result))
        if received is not None:
            raise own or received
        return cast(T, result)

    def log(self, line: str) -> None:
        """Log a line once for all ranks, on rank 0."""
        if self.rank == 0:
            log(line)

    def _exchange(self, message: tuple[FedtrainError | None, Any]) -> list[Any]:
        messages = self._ranks.gather(message)
        for rank, (error, _) in enumerate(messages):
            if error is not None:
                raise _RankFailed(rank, error)
        return [value for _, value in messages]


class _RankFailed(Exception):
    """Raised inside `on_all_ranks` once every rank has received the error of a failed rank."""

    def __init__(self, rank: int, error: FedtrainError) -> None:
        super().__init__(str(error))
        self.rank = rank
        self.error = error
