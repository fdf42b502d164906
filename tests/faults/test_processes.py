"""Tests how the runner starts processes and waits for them."""

import asyncio

import pytest

from tests.faults.processes import Processes

pytestmark = pytest.mark.release


@pytest.mark.thorough
@pytest.mark.linux
async def test_a_process_given_up_while_it_starts_does_not_disturb_the_others(tmp_path):
    """If the runner missed the end of an operator process, it could not start the next operator."""
    environment, log = {"KUBECONFIG": "none"}, tmp_path / "operator.log"
    async with Processes.open() as processes, asyncio.timeout(60):
        given_up = asyncio.create_task(processes.start("operator", environment, log))
        await asyncio.sleep(0)
        given_up.cancel()
        other = await processes.start("operator", environment, log)
        assert await other.ended == 2, "there are no settings"
