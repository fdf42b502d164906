"""Ends a test that reaches its time limit, which is pytest-timeout's `timeout` in pyproject.toml.

This replaces the plugin's two timers through its hook. Its SIGALRM collides with the alarms of
fedtrain and of the tests, and raises an exception that Hypothesis or a `finally` can outlast. Its
thread prints nothing under xdist, and leaves children that keep the worker's pipes open. Both stop
at a test's first failure, and so before its teardown.
"""

import contextlib
import faulthandler
import os
import sys
import threading
from collections.abc import Generator

import pytest
import pytest_timeout

RELEASE_FACTOR = 3
"""A test marked `release` gets this multiple of the limit."""

_GRACE_SECONDS = 5
_STDERR = pytest.StashKey[int]()
_TIMERS = pytest.StashKey[contextlib.ExitStack]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_STDERR] = stderr = os.dup(sys.__stderr__.fileno())  # it is not captured yet
    config.add_cleanup(lambda: os.close(stderr))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with contextlib.ExitStack() as item.stash[_TIMERS]:
        return (yield)


def pytest_timeout_set_timer(item: pytest.Item, settings: pytest_timeout.Settings) -> bool:
    seconds = settings.timeout * (RELEASE_FACTOR if item.get_closest_marker("release") else 1)
    timer = threading.Timer(seconds, _end_process, (item, seconds))
    timer.start()
    item.stash[_TIMERS].callback(timer.join)
    item.stash[_TIMERS].callback(timer.cancel)
    if not pytest_timeout.is_debugging():
        # Only faulthandler's thread runs while a test holds the GIL, as a regular expression does.
        stderr = item.config.stash[_STDERR]
        faulthandler.dump_traceback_later(seconds + _GRACE_SECONDS, file=stderr, exit=True)
        item.stash[_TIMERS].callback(faulthandler.cancel_dump_traceback_later)
    return True


def _end_process(item: pytest.Item, seconds: float) -> None:
    """Print the stacks of all threads, kill this process's descendants, and exit."""
    if pytest_timeout.is_debugging():
        return
    stderr = item.config.stash[_STDERR]
    try:
        os.write(stderr, f"\nFAILED {item.nodeid} - still running after {seconds:g} s\n".encode())
        faulthandler.dump_traceback(stderr)
        import psutil  # not at the top, because it needs the /proc that IMITATE=macos hides

        for child in psutil.Process().children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()
    finally:
        os._exit(1)
