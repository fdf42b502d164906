"""Installs the operator with its chart on a real cluster, for the tests of this folder."""

from collections.abc import Iterator

import pytest

from devcluster import settings, stack
from devcluster.layout import Layout
from tests.support.e2e import NAMESPACE, OwnCluster, install, own_cluster


@pytest.fixture(scope="session")
def clean_namespace(dev_cluster: None) -> Iterator[None]:
    """Remove the tests' namespace before the first test that uses it, and after the last."""
    stack.kubectl("delete", "namespace", NAMESPACE, "--ignore-not-found", seconds=150)
    yield
    stack.uninstall(namespace=NAMESPACE)


@pytest.fixture(scope="module")
def installed(clean_namespace: None) -> str:
    """Install the chart in a namespace that enforces *restricted*, and store a training script in a
    ConfigMap. Return the image for participants whose scripts need no torch.

    Each module installs the chart again, because an earlier one may have changed or removed it.
    """
    assert settings.settings().number not in settings.TEMPORARY, "this module has its own cluster"
    return install()


@pytest.fixture(scope="module")
def two_nodes() -> Iterator[OwnCluster]:
    """A cluster for one module, in place of `installed`: two nodes, and only the class `disk`."""
    with own_cluster(Layout(nodes=2, storage=("disk",))) as created:
        yield created
