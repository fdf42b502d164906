"""Images are pushed only to a registry that is ours."""

import socket

import pytest

from devcluster import images, report, shell

pytestmark = pytest.mark.release


def test_nothing_is_pushed_while_the_cluster_is_down(monkeypatch):
    for name in ("KUBECONFIG", "FEDTRAIN_REGISTRY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(socket, "if_nameindex", lambda: [(1, "lo")])
    monkeypatch.setattr(shell, "run", lambda *words, **_: pytest.fail(f"it ran {words}"))
    with pytest.raises(report.DevclusterError, match="cluster is down"):
        images.load("localhost/fedtrain/controller:dev")
