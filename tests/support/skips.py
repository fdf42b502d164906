"""Turns an unexpected skip into a failure, so that continuous integration cannot pass by skipping.

`pytest --strict-skips` loads this plugin.
"""

from collections.abc import Generator

import pytest

EXPECTED = {
    "this Kubernetes has no PodGroups": "`make test-weekly PART=newer` has them",
    "this Kubernetes has PodGroups": "the test is for the versions without them",
    "micromamba is not installed": "only the tests that build images cannot do without it",
    "systemd is not installed": "`make tools` does not add an init system to a container",
}
"""The beginning of a skip's message → why even a machine with all tools may skip the test."""


def fail_if_unexpected[Report: (pytest.TestReport, pytest.CollectReport)](report: Report) -> Report:
    if report.skipped and isinstance(report.longrepr, tuple):
        message = report.longrepr[2].removeprefix("Skipped: ")
        if not message.startswith(tuple(EXPECTED)):
            report.outcome = "failed"
            report.longrepr = (
                f"unexpected skip: {message}\n"
                "Provide what the test needs, or declare the skip in tests/support/skips.py."
            )
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport[Report: (pytest.TestReport, pytest.CollectReport)]() -> Generator[
    None, Report, Report
]:
    return fail_if_unexpected((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report[Report: (pytest.TestReport, pytest.CollectReport)]() -> Generator[
    None, Report, Report
]:
    return fail_if_unexpected((yield))
