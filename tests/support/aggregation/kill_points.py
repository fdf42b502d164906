"""Runs a program in a forked process, and kills it just before any one of its changes of a file."""

import itertools
import multiprocessing
import os
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from fedtrain.files import publication

_CHANGES = (
    *((os, "pwrite"), (os, "rename"), (os, "replace")),
    *((publication, "sync"), (publication, "rename_without_replacing")),
)


@contextmanager
def forked(
    main: Callable[[], int], kill: int = 0, variables: Mapping[str, str] | None = None
) -> Iterator[Callable[[], int | None]]:
    """Run `main` until its write, flush or rename number `kill`, or to its end for 0.

    Yields a function that waits for the exit code, which is None after a minute.
    """
    process = multiprocessing.get_context("fork").Process(
        target=_run, args=(main, kill, variables or {})
    )

    def wait() -> int | None:
        process.join(60)
        return process.exitcode

    process.start()
    try:
        yield wait
    finally:
        process.kill()
        process.join(60)


def _run(main: Callable[[], int], kill: int, variables: Mapping[str, str]) -> None:
    os.setsid()  # its children die with it
    os.environ.update(variables)
    changes = itertools.count(1)

    def count(change: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            if next(changes) == kill:
                os.killpg(0, signal.SIGKILL)
            return change(*arguments, **options)

        return call

    for module, name in _CHANGES:
        setattr(module, name, count(getattr(module, name)))
    raise SystemExit(int(main()))
