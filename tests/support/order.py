"""Begins with the slowest files, because all workers would wait for one that began them last.

`pytest --slowest-files=N` lists the files that took longest, in the format of `slowest.txt`.
"""

from collections import Counter
from pathlib import Path

import pytest

SLOWEST_FILE = Path(__file__).with_name("slowest.txt")


def sort_slowest_first(items: list[pytest.Item]) -> None:
    rows = [line.split() for line in SLOWEST_FILE.read_text().splitlines()]
    seconds = {file: int(count) for count, file in rows}
    items.sort(key=lambda item: -seconds.get(item.nodeid.partition("::")[0], 0))


class SlowestFiles:
    def __init__(self, count: int) -> None:
        self._count = count
        self._seconds = Counter[str]()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid.partition("::")[0]] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_sep("=", "slowest files, in seconds")
        for file, seconds in self._seconds.most_common(self._count):
            terminalreporter.write_line(f"{seconds:4.0f} {file}")
