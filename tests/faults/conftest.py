"""A fault runner on the API server that all tests share."""

from collections.abc import AsyncIterator

import pytest_asyncio

from tests.faults.runner import FaultRunner


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def faults(kubectl, tmp_path_factory) -> AsyncIterator[FaultRunner]:
    """One runner for the tests of a module, which share the undisturbed run of each scenario."""
    async with FaultRunner.open(kubectl.kubeconfig, tmp_path_factory.mktemp("faults")) as runner:
        yield runner
