"""The kernel deletes a cluster's link with its namespace, and may do so just before we try."""

import pytest

from devcluster import network, report, shell

pytestmark = pytest.mark.release

LINK = "/"  # a name that exists on every system


def fail_with(monkeypatch, message):
    def run(*_):
        raise report.DevclusterError(message)

    monkeypatch.setattr(shell, "run", run)


def test_a_link_that_has_just_vanished_does_not_stop_the_teardown(monkeypatch, tmp_path):
    fail_with(monkeypatch, 'Cannot find device "fedtrain-dev"')
    (tmp_path / "netns").touch()
    network.remove(LINK, tmp_path / "netns")
    assert not (tmp_path / "netns").exists()


def test_other_errors_do(monkeypatch, tmp_path):
    fail_with(monkeypatch, "Operation not permitted")
    with pytest.raises(report.DevclusterError, match="not permitted"):
        network.remove(LINK, tmp_path / "netns")
