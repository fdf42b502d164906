"""`pytest --resume=FOLDER` prints each failure at once, and leaves out the files that have passed.

A file counts on later commits too, but only with the same text, packages, Kubernetes and selection
of tests. It runs again as a whole if it was interrupted, because its tests may share a cluster or a
training. The records are FOLDER/SELECTION/COMMIT, so that `make release` can delete those of other
commits.
"""

import hashlib
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

_VARIABLES = ("FEDTRAIN_KUBERNETES", "KUBEBUILDER_ASSETS")


def identify_selection(config: pytest.Config) -> str:
    """A hash of the options that select the tests, and of the environment in which they run."""
    selected = (config.args, config.option.markexpr, config.option.keyword)
    text = repr((sys.prefix, selected, [*map(os.getenv, _VARIABLES)]))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def identify_commit(checkout: Path) -> str:
    """The checkout's commit, or "uncommitted" if a file differs from it."""

    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words], cwd=checkout, text=True).strip()

    return "uncommitted" if git("status", "--porcelain") else git("rev-parse", "HEAD")


def describe_file(file: Path) -> str:
    """A test file's line in a record."""
    return f"{hashlib.sha256(file.read_bytes()).hexdigest()[:16]} {file}"


def read_records(config: pytest.Config, folder: Path) -> tuple[str, set[str]]:
    """This run's record, and the files that have passed, in types that can be sent to a worker."""
    records = folder.absolute() / identify_selection(config)
    records.mkdir(parents=True, exist_ok=True)
    passed = set()
    for record in records.iterdir():
        for line in record.read_text().splitlines():
            file = Path(line.partition(" ")[2])
            if file.is_file() and describe_file(file) == line:
                passed.add(str(file))
    return str(records / identify_commit(config.rootpath)), passed


class Resume:
    """Under pytest-xdist, the workers record their files, and the main process prints."""

    def __init__(self, config: pytest.Config, folder: Path) -> None:
        self._config = config
        # All workers must collect the same tests, also one that later replaces a crashed one.
        given = getattr(config, "workerinput", {}).get("resume")
        self._record, self._passed = given or read_records(config, folder)
        self._waiting = Counter[Path]()
        self._failed: set[Path] = set()
        self._lines: dict[Path, str] = {}

    def pytest_configure_node(self, node) -> None:
        node.workerinput["resume"] = (self._record, self._passed)

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return str(collection_path) in self._passed or None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Also leave out passed files that the command line names, which pytest always collects."""
        items[:] = [item for item in items if str(item.path) not in self._passed]

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._waiting.update(item.path for item in session.items)
        # A file may be edited while its tests run, and must then not count in its new form.
        self._lines = {file: describe_file(file) for file in self._waiting}

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed:
            self._failed.add(item.path)
        if report.when == "teardown":
            self._waiting[item.path] -= 1
            if not self._waiting[item.path] and item.path not in self._failed:
                with open(self._record, "a") as record:
                    record.write(f"{self._lines[item.path]}\n")
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed and not hasattr(self._config, "workerinput"):
            terminal = self._config.pluginmanager.getplugin("terminalreporter")
            terminal.write_line("")
            terminal.write_sep("_", f"FAILED {report.nodeid}", red=True)
            terminal.write_line(report.longreprtext)
            terminal.flush()

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._passed and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._passed:
            terminalreporter.write_line(f"Files that passed in an earlier run: {len(self._passed)}")
