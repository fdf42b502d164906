"""Installs the operator with its chart on a real cluster, once for all tests of this folder."""

from collections.abc import Iterator

import pytest

from devcluster import stack
from tests.support.e2e import NAMESPACE, a_script, publish_script


@pytest.fixture(scope="session")
def installed(dev_cluster: None) -> Iterator[str]:
    """Install the chart in a namespace that enforces *restricted*, and store a training script in a
    ConfigMap.

    The fixture returns the image for participants whose scripts need no torch.
    """
    image = stack.load_numpy()
    stack.kubectl("delete", "namespace", NAMESPACE, "--ignore-not-found", seconds=150)
    stack.install(stack.load_controller(), namespace=NAMESPACE)
    publish_script("plain", a_script())
    yield image
    stack.uninstall(namespace=NAMESPACE)
