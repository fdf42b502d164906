"""`pytest --resume=FOLDER` prints each failure at once, and leaves out the files that have passed.

A file counts only for the same code, packages, Kubernetes and selection of tests. It runs again as
a whole if it was interrupted, because its tests may share a cluster or a training.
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


def identify_run(config: pytest.Config) -> str:
    """A hash of all that decides whether a test passes, including uncommitted changes."""

    def git(*words: str) -> bytes:
        return subprocess.check_output(["git", *words], cwd=config.rootpath)

    digest = hashlib.sha256(git("rev-parse", "HEAD") + git("diff", "--binary", "HEAD"))
    for name in git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")[:-1]:
        file = config.rootpath / os.fsdecode(name)
        digest.update(name + (file.read_bytes() if file.is_file() else b""))
    selected = (config.args, config.option.markexpr, config.option.keyword)
    digest.update(repr((sys.prefix, selected, [*map(os.getenv, _VARIABLES)])).encode())
    return digest.hexdigest()[:16]


def read_record(record: Path) -> tuple[str, set[str]]:
    """The record's path and its files, in types that can be sent to a worker."""
    record.parent.mkdir(parents=True, exist_ok=True)
    record.touch()
    return str(record.absolute()), set(record.read_text().splitlines())


class Resume:
    """Under pytest-xdist, the workers record their files, and the main process prints."""

    def __init__(self, config: pytest.Config, folder: Path) -> None:
        self._config = config
        # All workers must collect the same tests, also one that later replaces a crashed one.
        given = getattr(config, "workerinput", {}).get("resume")
        self._record, self._passed = given or read_record(folder / identify_run(config))
        self._waiting = Counter[Path]()
        self._failed: set[Path] = set()

    def pytest_configure_node(self, node) -> None:
        node.workerinput["resume"] = (self._record, self._passed)

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return str(collection_path) in self._passed or None

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._waiting.update(item.path for item in session.items)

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
                    record.write(f"{item.path}\n")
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
