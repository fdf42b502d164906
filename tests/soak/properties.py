"""Runs the property tests with new examples, in random order, until the time is over."""

import argparse
import random
import signal
import sys
import time
from pathlib import Path

import pytest

# Not from tests.support, which pytest must be the first to import.
TESTS = Path(__file__).parents[1]

GRACE = 45
"""Seconds after which the last test is interrupted, because some take minutes for all examples."""


class TimedProperties:
    """A pytest plugin that keeps only Hypothesis's tests, and starts none after `seconds`."""

    def __init__(self, seconds: float, seed: int) -> None:
        self.passed: list[str] = []
        self.failed: list[str] = []
        self.is_over = False
        self._seed = seed
        self._end = time.monotonic() + seconds

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.get_closest_marker("hypothesis")]
        random.Random(self._seed).shuffle(items)

    def pytest_collection_finish(self) -> None:
        signal.signal(signal.SIGALRM, self._interrupt)
        signal.alarm(int(max(0, self._end - time.monotonic())) + GRACE)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.failed.append(report.nodeid)
        elif report.passed and report.when == "call":
            self.passed.append(report.nodeid)

    def pytest_runtest_logfinish(self) -> None:
        if time.monotonic() > self._end:
            self.is_over = True
            pytest.exit("the time is over")

    def pytest_sessionfinish(self) -> None:
        signal.alarm(0)

    def _interrupt(self, *_: object) -> None:
        self.is_over = True
        raise KeyboardInterrupt  # Hypothesis would take any other exception for a failing example


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.properties", description=__doc__)
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("files", nargs="*", help="by default, all that import Hypothesis")
    given = parser.parse_args()
    files = given.files or [
        str(file)
        for file in sorted(TESTS.glob("**/test_*.py"))
        if "\nfrom hypothesis" in file.read_text()
    ]
    options = ["--hypothesis-profile=soak", f"--hypothesis-seed={given.seed}"]
    plugin = TimedProperties(given.seconds, given.seed)
    marks = "not processes and not apiserver and not cluster"
    code = pytest.main(["-q", "-m", marks, *options, *files], plugins=[plugin])
    for test in plugin.failed:
        print(f"again: pytest {' '.join(options)} '{test}'")
    print(f"{len(plugin.passed)} properties held, {len(plugin.failed)} failed")
    return int(bool(plugin.failed) or (code != pytest.ExitCode.OK and not plugin.is_over))


if __name__ == "__main__":
    sys.exit(main())
