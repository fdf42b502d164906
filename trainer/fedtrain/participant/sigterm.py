"""Remembers a SIGTERM in a flag, which the process reads to decide when to end."""

import atexit
import functools
import mmap
import os
import signal
import sys
import threading
import time
from types import FrameType
from typing import Any

from fedtrain import compat


class SigtermFlag:
    """Sets `received` at a SIGTERM after `install`.

    Further ones change nothing, because a scheduler, the launcher and torchrun may each send one.
    """

    def __init__(self) -> None:
        self.received = False
        self.installed = False
        self._pid = os.getpid()
        self._previous: Any = None
        self._workers: LoaderWorkers | None = None

    def install(self) -> None:
        """Install the signal handler, unless this is not the main thread, where Python cannot."""
        if threading.current_thread() is threading.main_thread():
            self._previous = signal.signal(signal.SIGTERM, self._handle)
            self.installed = True
            if "torch" in sys.modules:
                self._workers = _get_loader_workers()
                self._workers.hold()

    def uninstall(self, *, reraise: bool) -> None:
        """Restore the previous handler; with `reraise`, pass it a SIGTERM that was received."""
        if self.installed and threading.current_thread() is threading.main_thread():
            self.installed = False
            if self._workers is not None:
                self._workers.release()
            signal.signal(signal.SIGTERM, self._previous)
            if self.received and reraise:
                signal.raise_signal(signal.SIGTERM)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        _end_if_forked(self._pid)
        self.received = True


class LoaderWorkers:
    """Makes the workers that DataLoaders fork from now on put off a SIGTERM while they are held.

    If a signal to the whole job killed a worker, torch would raise in the middle of a step.
    """

    def __init__(self) -> None:
        self._is_held = mmap.mmap(-1, 1)  # forks share this byte
        self._set_torch_handlers = compat.WORKER_SIGNALS.load()
        compat.WORKER_SIGNALS.set(compat.WORKER_SIGNALS.import_module(), self._prepare_worker)
        # This runs before multiprocessing terminates the remaining workers and waits for them.
        atexit.register(self.release)

    def hold(self) -> None:
        self._is_held[0] = True

    def release(self) -> None:
        self._is_held[0] = False

    def _prepare_worker(self) -> None:
        """A thread acts on the signal, because a handler would not run in a worker that hangs."""
        self._set_torch_handlers()
        pid, (reader, writer) = os.getpid(), os.pipe()
        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))
        signal.signal(signal.SIGTERM, lambda *_: _end_if_forked(pid))
        threading.Thread(target=self._exit_after_sigterm, args=(reader,), daemon=True).start()

    def _exit_after_sigterm(self, signals: int) -> None:
        while os.read(signals, 1)[0] != signal.SIGTERM:
            pass
        while self._is_held[0]:
            time.sleep(0.05)
        os._exit(0)  # as in torch's own handler, because the rank raises at any other code


_get_loader_workers = functools.cache(LoaderWorkers)


def _end_if_forked(owner: int) -> None:
    """A forked process inherits the handler of its `owner`, but must end at once."""
    if os.getpid() != owner:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)
