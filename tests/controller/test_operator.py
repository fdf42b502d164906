"""Runs the operator, `python -m fedoperator`, with exactly the permissions that it needs."""

import asyncio
import contextlib
import json
import os
import pathlib
import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from devcluster.replica import Replica
from tests.support.controller import rbac
from tests.support.controller.harness import NAME, ControllerHarness, a_training

pytestmark = pytest.mark.apiserver
ROOT = pathlib.Path(__file__).parents[2]


@pytest.fixture
async def account(harness: ControllerHarness, kubectl, tmp_path) -> pathlib.Path:
    """The kubeconfig of a service account with the operator's permissions in one namespace."""
    admin, granted = kubectl.kubeconfig.read_text(), rbac.FOR_NEW_TRAININGS + rbac.LEASES
    path = tmp_path / "kubeconfig"
    path.write_text(await rbac.account(harness, admin, "operator", granted))
    return path


@pytest.fixture
def start(
    harness: ControllerHarness, account: pathlib.Path, tmp_path
) -> Iterator[Callable[[str], Replica]]:
    with contextlib.ExitStack() as running:

        def start(name: str) -> Replica:
            process = Replica(
                account, tmp_path / f"{name}.log", NAMESPACE=harness.namespace, IDENTITY=name
            )
            running.callback(process.process.wait)
            running.callback(process.process.kill)
            return process

        yield start


async def until(condition: Callable[[], object], seconds: float = 20) -> None:
    async with asyncio.timeout(seconds):
        while True:
            found = condition()
            if await found if asyncio.iscoroutine(found) else found:
                return
            await asyncio.sleep(0.05)


async def in_phase(harness: ControllerHarness, phase: str) -> bool:
    return (await harness.status()).get("phase") == phase


async def versions(harness: ControllerHarness) -> list[str]:
    objects = [await harness.training(), *await harness.rounds(), *(await harness.jobs()).values()]
    return [thing["metadata"]["resourceVersion"] for thing in objects]


@pytest.mark.smoke
async def test_a_training_from_apply_to_success_and_then_not_one_write(harness, start):
    """The test also causes two rare requests: the operator reads an earlier training's
    PersistentVolumeClaim, and deletes old FederatedRounds.
    """
    claim = {
        "metadata": {"name": "digits-exchange", "labels": {"fedtrain.dev/training": NAME}},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    await harness.api.request("POST", harness.path("persistentvolumeclaims"), claim)
    operator = start("first")
    await until(lambda: operator.get("/readyz") == (200, "ok\n"))
    await harness.apply(a_training(rounds=2, history=2))
    async with asyncio.timeout(40):
        while not await in_phase(harness, "Succeeded"):
            await harness.succeed_all()
            await asyncio.sleep(0.1)
    log = operator.log.read_text()
    assert "level=ERROR" not in log
    assert "forbidden" not in log
    assert [record["spec"]["round"] for record in await harness.rounds()] == [1, 2]
    training = await harness.training()
    assert "finalizers" not in training["metadata"]
    assert list(training["metadata"]["annotations"]) == ["fedtrain.dev/identity"]

    await asyncio.sleep(2)  # wait for the reconciles that the operator's own last write causes
    before, writes = await versions(harness), operator.metric("fedtrain_operator_writes_total")
    looks = operator.metric("fedtrain_operator_look_duration_seconds_count")
    await harness.delete("jobs", next(iter(await harness.jobs())))
    await until(lambda: operator.metric("fedtrain_operator_look_duration_seconds_count") > looks)
    assert operator.metric("fedtrain_operator_writes_total") == writes
    after = await versions(harness)
    assert len(set(before) - set(after)) == 1, "the Job that the test itself deleted"

    assert operator.get("/healthz") == (200, "ok\n")
    assert operator.metric("process_resident_memory_bytes") < 150 * 2**20
    assert operator.metric("fedtrain_training_round") == 2
    await harness.delete("federatedtrainings", NAME)
    await until(lambda: operator.metric("fedtrain_training_rounds") == 0)
    assert operator.stop() == 0


@pytest.mark.release
async def test_a_standby_takes_over_at_once_when_the_leader_ends(harness, start):
    first = start("first")
    await until(lambda: first.metric("fedtrain_operator_leader") == 1)
    second = start("second")
    await until(lambda: second.get("/readyz")[0] == 200)
    assert second.metric("fedtrain_operator_leader") == 0
    await harness.apply(a_training())
    await until(lambda: in_phase(harness, "Pending"))
    assert first.stop() == 0
    await until(lambda: second.metric("fedtrain_operator_leader") == 1, seconds=4)
    await until(harness.succeed_all)
    await until(lambda: in_phase(harness, "Initialising"))
    assert second.metric("fedtrain_training_rounds") == 2, "series come back after a restart"


@pytest.mark.release
async def test_a_process_that_loses_the_lease_ends_and_writes_nothing_more(harness, start):
    operator = start("first")
    await until(lambda: operator.metric("fedtrain_operator_leader") == 1)
    path = f"/apis/coordination.k8s.io/v1/namespaces/{harness.namespace}/leases/fedtrain-operator"
    lease = await harness.api.request("GET", path)
    lease["spec"]["holderIdentity"] = "usurper"
    await harness.api.request("PUT", path, lease)
    await until(lambda: operator.process.poll() is not None, seconds=15)
    assert operator.process.returncode == 1
    assert "reason=LeaseLost" in operator.log.read_text()
    left = await harness.api.request("GET", path)
    assert left["spec"]["holderIdentity"] == "usurper"


@pytest.mark.release
async def test_a_role_that_is_taken_away_makes_it_unready_with_no_training_there(harness, start):
    operator = start("first")
    await until(lambda: operator.get("/readyz") == (200, "ok\n"))
    roles = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{harness.namespace}/roles"
    role = await harness.api.request("GET", f"{roles}/operator")
    narrow = [rule for rule in role["rules"] if rule["resources"] != ["pods"]]
    await harness.api.request("PUT", f"{roles}/operator", role | {"rules": narrow})
    await until(lambda: operator.get("/readyz")[0] == 503)
    assert operator.get("/readyz")[1].startswith(
        f"the operator may not list pods in namespace {harness.namespace}: bind the rules"
    )
    assert operator.get("/healthz") == (200, "ok\n"), "a restart would not help"


@pytest.mark.release
async def test_it_can_watch_all_namespaces(harness, kubectl, tmp_path):
    log = tmp_path / "everywhere.log"
    operator = Replica(kubectl.kubeconfig, log, LEASE_NAMESPACE=harness.namespace)
    try:
        await until(lambda: operator.get("/readyz")[0] == 200)
        await harness.apply(a_training())
        await until(lambda: in_phase(harness, "Pending"))
        await until(harness.succeed_all)
        await until(lambda: in_phase(harness, "Initialising"))
    finally:
        operator.process.kill()
        operator.process.wait()


@pytest.fixture
def removed(harness, kubectl) -> Iterator[None]:
    """Remove objects that are nested too deep for Python's JSON, because other tests list all
    namespaces of the API server.
    """
    yield
    trainings = [harness.path("federatedtrainings", f"deep-{levels}") for levels in (400, 1100)]
    for url in [*trainings, harness.path("jobs", "deep")]:
        code, answer = kubectl("delete", "--raw", f"{url}?propagationPolicy=Background")
        assert code == 0 or "NotFound" in answer, answer


@pytest.mark.release
async def test_an_object_nested_too_deep_does_not_disturb_other_trainings(
    harness, start, kubectl, tmp_path, removed
):
    """Users can nest spec.parameters and the managedFields of Jobs too deep for Python's JSON."""
    for levels in (400, 1100):
        deep = a_training(parameters={"deep": {"a": "DEEP"}})
        deep["metadata"]["name"] = f"deep-{levels}"
        _written_deep(kubectl, tmp_path, "create", harness.path("federatedtrainings"), deep, levels)
    container = {"name": "a", "image": "b"}
    job = {
        "metadata": {"name": "deep", "labels": {"fedtrain.dev/training": NAME}},
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}},
    }
    job = await harness.api.request("POST", harness.path("jobs"), job)
    fields = {"f:metadata": {"f:annotations": {"f:a": "DEEP"}}}
    (manager,) = job["metadata"]["managedFields"]
    job["metadata"]["managedFields"] = [{**manager, "fieldsV1": fields}]
    _written_deep(kubectl, tmp_path, "replace", harness.path("jobs", "deep"), job, 1500)

    operator = start("first")
    await until(lambda: operator.get("/readyz") == (200, "ok\n"))
    await harness.apply(a_training())
    await until(lambda: in_phase(harness, "Pending"))
    del job["metadata"]["resourceVersion"]
    _written_deep(kubectl, tmp_path, "replace", harness.path("jobs", "deep"), job, 1600)
    await until(lambda: _there(harness, "digits-prepare-0-1"))
    await harness.succeed("digits-prepare-0-1", {})
    await until(lambda: in_phase(harness, "Initialising"))
    sentence = "spec.parameters: has more than 64 levels of mappings and lists; use fewer"
    for levels in (400, 1100):
        await until(lambda name=f"deep-{levels}": _says(harness, name, sentence))
    assert "level=ERROR" not in operator.log.read_text()
    assert operator.process.poll() is None


async def _says(harness, name, sentence):
    read = await harness.api.request("GET", harness.path("federatedtrainings", name))
    return read.get("status", {}).get("message") == sentence


async def _there(harness, job):
    return job in await harness.jobs()


def _written_deep(kubectl, tmp_path, verb, url, document, levels):
    """Send a document to the API server with `levels` nested objects in place of "DEEP"."""
    deep = '{"f:a":' * levels + "{}" + "}" * levels
    path = tmp_path / "deep.json"
    path.write_text(json.dumps(document).replace('"DEEP"', deep))
    code, answer = kubectl(verb, "--raw", url, "-f", str(path))
    assert code == 0, answer[-1000:]


@pytest.mark.release
def test_without_an_image_it_names_the_missing_variable():
    environment = {"PYTHONPATH": f"{ROOT}/operator:{ROOT}/trainer", "PATH": os.environ["PATH"]}
    result = subprocess.run(
        [sys.executable, "-m", "fedoperator"], env=environment, capture_output=True, text=True
    )
    assert result.returncode == 2
    assert result.stderr.startswith("FEDTRAIN_CONTROLLER_IMAGE is not set")
