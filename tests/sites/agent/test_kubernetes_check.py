"""`fedtrain site check` on a cluster. The tests act as the Job controller and as the pods."""

import asyncio
import json
import sys

import pytest

from fedoperator.api.allowlist import NAME as ALLOWLIST
from fedtrain import contract
from tests.support.sites.cluster_agent import IMAGE, NAME, TRAIN, agent, coordinator
from tests.support.sites.cluster_gateway import until
from tests.support.tiers import for_release

__all__ = ["agent", "coordinator"]  # fixtures

pytestmark = pytest.mark.apiserver


async def start_check(agent):
    """Confirm a check, and return its process, and its Job's name and task."""
    await until(lambda: agent.is_in("Asked"))
    where = f"--kubeconfig={agent.admin}", f"--namespace={agent.harness.namespace}"
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "fedoperator.cli", "site", "check", NAME, *where, "--data=notes"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    process.stdin.write(b"y\n")
    ((name, job),) = (await until(agent.harness.jobs, 60)).items()
    variables = job["spec"]["template"]["spec"]["containers"][0]["env"]
    (task,) = (one["value"] for one in variables if one["name"] == contract.TASK_ENV)
    return process, name, contract.decode_task(task)


async def read_entries(agent):
    path = agent.harness.path("federatedallowlists", ALLOWLIST)
    return (await agent.harness.api.request("GET", path))["spec"]["consents"]


@pytest.mark.promise
async def test_the_image_is_admitted_for_the_trial_and_the_example_is_in_no_object(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    process, name, task = await start_check(agent)
    (entry,) = await read_entries(agent)
    assert (entry["image"], entry["readOnlyClaims"]) == (IMAGE, ["notes"])
    assert name != TRAIN
    assert task.uid != offer.task.uid
    await agent.harness.mark_ready(name)
    folder = agent.claim / "exchange" / contract.training_folder(task.training, task.uid)
    assert (folder / task.model.path / contract.MODEL_FILE).is_file()
    output = folder / task.output
    output.mkdir()
    (output / contract.RECEIPT_FILE).write_text('{"size": 4096, "steps": 4, "seconds": 2.0}')
    output.with_name(contract.TRIAL_DATA_FILE).write_text("Ada has a \x1b[2Jcough\n")
    await agent.harness.succeed(name, {})

    said = (await asyncio.wait_for(process.communicate(), 60))[0].decode()
    assert process.returncode == 0, said
    assert "500 ms per step" in said
    consent = await agent.consent()
    assert "Ada" not in json.dumps(consent)
    assert not {"allow", "check"} & consent["spec"].keys()
    assert (agent.claim / "checks" / f"{NAME}.txt").read_text() == "Ada has a \\x1b[2Jcough\n"
    assert await read_entries(agent) == []
    assert await agent.harness.jobs() == {}
    assert not folder.exists()
    assert agent.coordinator.progress(offer).reason == "ConsentMissing"


@for_release
async def test_a_restarted_agent_replaces_the_trial_and_reports_its_failure(agent):
    agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    process, first, task = await start_check(agent)
    agent.kill()
    agent.start()

    async def replacement():
        jobs = await agent.harness.jobs()
        return None if first in jobs else next(iter(jobs), None)

    name = await until(replacement, 90)
    assert not list(agent.claim.glob(f"exchange/*{task.uid[:8]}"))
    await agent.harness.fail(name, 65, "ColumnMissing", "train.csv: expected columns named text")
    said = (await asyncio.wait_for(process.communicate(), 60))[0].decode()
    assert process.returncode == 1, said
    assert "has failed: ColumnMissing" in said
    assert "expected columns named text" in said
    assert await read_entries(agent) == []
