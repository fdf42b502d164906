"""On a cluster, `fedtrain consent` reads the roster that the agent may not read."""

import asyncio
import base64
import sys

import pytest

from fedoperator.client.kube import KubeClient
from fedtrain import contract
from tests.support.controller.harness import harness
from tests.support.sites.checks import make_identity
from tests.support.sites.cluster_agent import IMAGE, NAME, agent, coordinator
from tests.support.sites.cluster_gateway import until
from tests.support.sites.shared_noise import HOLDERS, PARTIES, offer_shared_noise

__all__ = ["agent", "coordinator", "harness"]  # fixtures

pytestmark = [pytest.mark.apiserver, pytest.mark.release]


async def consent(agent, kubeconfig, *options: str, answer: bytes = b"") -> str:
    where = f"--kubeconfig={kubeconfig}", f"--namespace={agent.harness.namespace}"
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "fedoperator.cli", "consent", NAME, *where, *options),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    said = (await asyncio.wait_for(process.communicate(answer), 60))[0].decode()
    return " ".join(said.split())


async def test_the_second_total_comes_from_the_roster_in_the_owners_secret(agent, tmp_path):
    roster = make_identity(tmp_path / "id", PARTIES, HOLDERS, colluders=1)
    data = {one.name: base64.b64encode(one.read_bytes()).decode() for one in tmp_path.glob("id/*")}
    client = KubeClient(agent.harness.namespace, agent.admin)
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "id"}, "data": data}
    client.post(client.core_path("secrets"), secret)
    offer = offer_shared_noise(agent.coordinator, agent.coordinator.model(), roster, image=IMAGE)

    async def is_asked() -> bool:
        return "sharedNoise" in (await agent.consent()).get("status", {}).get("asked", {})

    await until(is_asked)
    # The agent's own account stands in for an owner who may not read Secrets.
    assert "which was not read" in await consent(agent, agent.kubeconfig, "--identity=id")
    said = await consent(agent, agent.admin, "--identity=id", "--scratch=own", answer=b"y\n")
    assert "at most 9 updates, retries included, which gives epsilon" in said
    assert "is allowed until" in said
    job = await until(lambda: agent.job(offer.workload_name), 60)
    variables = job["spec"]["template"]["spec"]["containers"][0]["env"]
    (task,) = (one["value"] for one in variables if one["name"] == contract.TASK_ENV)
    assert contract.decode_task(task).shared_noise == {"rate": 0.5}
