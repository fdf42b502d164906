"""Opens and signals pidfds, the handles of processes that stay valid when a pid is reused.

conda-forge builds Python for kernels without them, and so its `os` and `signal` lack these calls.
"""

import ctypes
import os

# These system calls have the same numbers on x86-64 and arm64.
_SEND_SIGNAL = 424
_OPEN = 434
_LIBC = ctypes.CDLL(None, use_errno=True)


def open_process(pid: int) -> int:
    """Like `os.pidfd_open`. Raises ProcessLookupError if there is no such process."""
    return _call(_OPEN, pid, 0)


def send_signal(handle: int, number: int) -> None:
    """Like `signal.pidfd_send_signal`. Raises ProcessLookupError if the process has ended."""
    _call(_SEND_SIGNAL, handle, number, 0, 0)


def _call(*arguments: int) -> int:
    result: int = _LIBC.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
