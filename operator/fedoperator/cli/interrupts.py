"""Keeps a command from ignoring a Ctrl-C.

Python raises KeyboardInterrupt in whichever code is running. A finalizer cannot pass it on, and
native code may clear it or raise an error of its own instead. That happens mostly while a command
imports its modules and pydantic builds their schemas.

So an interrupt that is discarded before the command has ended is sent again. A command that wants
to outlive a Ctrl-C must set a handler, as `runtime.signals` does, instead of catching it.
"""

import contextlib
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType

_DELAY = 0.2
"""Seconds until an interrupt is sent again, by when the code that discarded it has returned.
If that code raised an error instead, a cleanup that takes longer is interrupted too."""


@contextlib.contextmanager
def recover_interrupts() -> Iterator[None]:
    """End the block with KeyboardInterrupt after a Ctrl-C, unless that is handled or ignored."""
    thread = threading.current_thread()
    is_default = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if thread is not threading.main_thread() or not is_default:
        yield
        return

    previous_hook = sys.unraisablehook
    repeats: list[threading.Timer] = []
    has_ended = False

    def repeat_interrupt() -> None:
        if not has_ended:
            # A real signal also ends a blocking call, and reaches a handler that is set meanwhile.
            repeat = threading.Timer(_DELAY, signal.pthread_kill, (thread.ident, signal.SIGINT))
            repeats.append(repeat)
            repeat.start()

    def cancel_repeats() -> None:
        while repeats:
            repeats.pop().cancel()

    def is_repeat_pending() -> bool:
        return any(repeat.is_alive() for repeat in repeats)

    def raise_interrupt(number: int, frame: FrameType | None) -> None:
        cancel_repeats()
        # A variable for the interrupt would keep it alive through its own traceback.
        raise _create_interrupt(on_discard=repeat_interrupt)

    def report_other_errors(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type is not KeyboardInterrupt:
            previous_hook(unraisable)

    try:
        sys.unraisablehook = report_other_errors
        signal.signal(signal.SIGINT, raise_interrupt)
        yield
    except (Exception, SystemExit) as error:
        # pydantic's error does not keep its cause, so any error just after a Ctrl-C stands for it.
        if is_repeat_pending() or _is_caused_by_interrupt(error):
            raise KeyboardInterrupt from error
        raise
    else:
        if is_repeat_pending():
            raise KeyboardInterrupt
    finally:
        has_ended = True
        cancel_repeats()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        sys.unraisablehook = previous_hook


def _is_caused_by_interrupt(error: BaseException) -> bool:
    """A library's lazy import may wrap an interrupt in errors of its own."""
    seen = set()
    while error.__cause__ is not None and id(error) not in seen:  # `raise error from error` loops
        seen.add(id(error))
        error = error.__cause__
    return isinstance(error, KeyboardInterrupt)


def _create_interrupt(on_discard: Callable[[], None]) -> KeyboardInterrupt:
    """A subclass with a finalizer would not do, because `subprocess` checks the exact type."""
    interrupt = KeyboardInterrupt()
    vars(interrupt)["finalizer"] = _Finalizer(on_discard)
    return interrupt


class _Finalizer:
    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action

    def __del__(self) -> None:
        self._action()
