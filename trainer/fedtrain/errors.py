"""The errors of a participant's process, with one class for each kind of remedy.

An error's `reason` is a CamelCase word for conditions, events and metric labels. Its `exit` is the
exit code of `fedtrain.launch`, which the Job's podFailurePolicy reads.
"""

from typing import Any, ClassVar, NoReturn

from fedtrain.contract import Exit
from fedtrain.contract import is_disk_full as is_disk_full


class FedtrainError(Exception):
    """An error with a reason, an exit code, and a message for the person who must act."""

    exit: ClassVar[Exit] = Exit.TRY_AGAIN

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        """Make the error picklable, because ranks send errors to each other."""
        return from_exit_code, (int(self.exit), self.reason, str(self))


class ContractError(FedtrainError):
    """The script or its model does not fit the training's specification; a retry does not help."""

    exit = Exit.CONTRACT


class DataError(FedtrainError):
    """The participant's data or numbers cannot be used; a script may raise this error itself."""

    exit = Exit.DATA

    def __init__(self, reason: str, message: str | None = None) -> None:
        super().__init__(reason if message is not None else "BadData", message or reason)


class ExchangeError(FedtrainError):
    """The exchange volume is full or not writable; this failure does not use up a retry."""

    exit = Exit.EXCHANGE


class TryAgain(FedtrainError):
    """A temporary failure; the next attempt uses up one of the allowed retries."""


KINDS: tuple[type[FedtrainError], ...] = (ContractError, DataError, ExchangeError, TryAgain)


def raise_terminated(*_: object) -> NoReturn:
    """A handler for SIGTERM, which PID 1 of a pod would otherwise ignore."""
    raise TryAgain("Terminated", "stopped by SIGTERM")


def from_exit_code(exit_code: int, reason: str, message: str) -> FedtrainError:
    """Rebuild the error of another rank from its exit code, reason and message."""
    for kind in KINDS:
        if kind.exit == exit_code:
            return kind(reason, message)
    return TryAgain(reason, message)
