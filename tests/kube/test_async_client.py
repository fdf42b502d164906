"""Sends the operator's requests to a real API server."""

import asyncio

import pytest
from aiohttp import web

from fedoperator.api.training import KIND, Training
from fedoperator.kube import api_session, async_client, errors, rest
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources import shared_objects
from fedoperator.resources.metadata import is_owned
from tests.support.controller.harness import NAME, a_training
from tests.support.resources.rendering import workloads

apiserver = pytest.mark.apiserver


@pytest.fixture
def cluster(harness) -> AsyncKubeClient:
    return AsyncKubeClient(harness.api)


def a_service(training: Training) -> dict:
    service = shared_objects._headless_service(next(workloads(training)))
    service["metadata"]["ownerReferences"] = [shared_objects.owner_reference(training)]
    return service


@apiserver
async def test_a_status_is_written_only_onto_the_version_it_was_decided_from(harness, cluster):
    old = await harness.apply(a_training())
    await harness.edit(rounds=5)
    with pytest.raises(errors.Conflict):
        await cluster.put_status(KIND, old, {"phase": "Training"})
    written = await cluster.put_status(KIND, await harness.training(), {"phase": "Training"})
    assert written["status"] == {"phase": "Training"}


@apiserver
async def test_a_status_is_not_written_to_a_new_training_of_the_same_name(harness, cluster):
    old = await harness.apply(a_training())
    await harness.delete("federatedtrainings", NAME)
    with pytest.raises(errors.Conflict):
        await cluster.put_status(KIND, old, {"phase": "Training"})
    new = await harness.apply(a_training())
    mixed = {**old, "metadata": {**new["metadata"], "uid": old["metadata"]["uid"]}}
    with pytest.raises(errors.Conflict):
        await cluster.put_status(KIND, mixed, {"phase": "Training"})


@apiserver
async def test_creating_twice_is_creating_once(harness, cluster):
    training = Training.from_object(await harness.apply(a_training()))
    service = a_service(training)
    assert await cluster.create(service, training.uid)
    assert not await cluster.create(service, training.uid)
    with pytest.raises(errors.NameTaken, match="digits-pods"):
        await cluster.create(service, "another-uid")


@apiserver
async def test_the_claim_of_a_training_of_the_same_name_before_is_used_again(harness, cluster):
    training = Training.from_object(await harness.apply(a_training()))
    claim = shared_objects.build_exchange_claim(training)
    assert await cluster.create(claim, training.uid)
    assert not await cluster.create(claim, "another-uid")


@apiserver
@pytest.mark.parametrize("labels", [{}, {"fedtrain.dev/training": "letters"}])
async def test_a_claim_with_another_owner_is_refused(harness, cluster, labels):
    training = Training.from_object(await harness.apply(a_training()))
    claim = shared_objects.build_exchange_claim(training)
    foreign = {**claim, "metadata": {"name": claim["metadata"]["name"], "labels": labels}}
    await harness.api.request("POST", harness.path("persistentvolumeclaims"), foreign)
    with pytest.raises(errors.NameTaken, match=r"spec\.exchange\.claimName"):
        await cluster.create(claim, training.uid)


@apiserver
async def test_a_job_is_deleted_only_if_it_is_the_very_one(harness, cluster):
    await harness.apply(a_training())
    await harness.settle()
    ((name, job),) = (await harness.jobs()).items()
    await cluster.delete("Job", harness.namespace, name, "another-uid")
    assert name in await harness.jobs()
    await cluster.delete("Job", harness.namespace, name, job["metadata"]["uid"])
    assert name not in await harness.jobs(), "in the background: no finalizer holds it"
    await cluster.delete("Job", harness.namespace, name, job["metadata"]["uid"])


@apiserver
async def test_a_record_is_deleted_only_if_it_is_the_very_one(harness, cluster):
    await harness.apply(a_training())
    await harness.settle()
    (record,) = await harness.rounds()
    name, uid = record["metadata"]["name"], record["metadata"]["uid"]
    await cluster.delete("FederatedRound", harness.namespace, name, "another-uid")
    assert await harness.rounds()
    await cluster.delete("FederatedRound", harness.namespace, name, uid)
    assert not await harness.rounds()
    await cluster.delete("FederatedRound", harness.namespace, name, uid)


@apiserver
async def test_records_are_listed_by_their_metadata_alone(harness, cluster):
    training = await harness.apply(a_training())
    await harness.settle()
    (listed,) = await cluster.list_rounds(harness.namespace, NAME)
    assert listed["metadata"]["name"] == "digits-00000"
    assert is_owned(listed, training["metadata"]["uid"])
    assert not {"spec", "status"} & set(listed), "a thousand participants fill 175 KB"
    assert not await cluster.list_rounds(harness.namespace, "letters")


@apiserver
async def test_long_lists_come_in_chunks_and_hold_only_what_is_labelled(
    harness, cluster, monkeypatch
):
    monkeypatch.setattr(rest, "PAGE_SIZE", 2)
    pod = {"template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}}
    pod["template"]["spec"]["restartPolicy"] = "Never"
    for number in range(5):
        meta = {"name": f"job-{number}", "labels": {"fedtrain.dev/training": NAME}}
        await harness.api.request("POST", harness.path("jobs"), {"metadata": meta, "spec": pod})
    other = {"name": "other", "labels": {"fedtrain.dev/training": "other"}}
    await harness.api.request("POST", harness.path("jobs"), {"metadata": other, "spec": pod})
    found = await cluster.list_jobs(harness.namespace, NAME)
    assert sorted(job["metadata"]["name"] for job in found) == [f"job-{n}" for n in range(5)]


@apiserver
async def test_a_list_older_than_the_last_job_is_refused(harness, monkeypatch):
    """Jobs are named after their first task, so an operator with an old list of Jobs would create a
    second Job for a resident participant."""
    training = Training.from_object(await harness.apply(a_training()))
    cluster = AsyncKubeClient(harness.api)
    request, answers = harness.api.request, []

    async def recorded(*words, **more):
        answers.append(await request(*words, **more))
        return answers[-1]

    async def old(*words, **more):
        return answers[0]

    monkeypatch.setattr(harness.api, "request", recorded)
    assert await cluster.list_jobs(harness.namespace, NAME) == []
    pod = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}
    meta = {
        "name": "job",
        "namespace": harness.namespace,
        "labels": {"fedtrain.dev/training": NAME},
    }
    job = {"kind": "Job", "metadata": meta, "spec": {"template": {"spec": pod}}}
    assert await cluster.create(job, training.uid)
    monkeypatch.setattr(harness.api, "request", old)
    with pytest.raises(errors.Conflict, match="older than"):
        await cluster.list_jobs(harness.namespace, NAME)
    monkeypatch.setattr(async_client, "STALE_LIST_WINDOW", 0.0)
    assert await cluster.list_jobs(harness.namespace, NAME) == [], "versions go back with a backup"
    monkeypatch.setattr(harness.api, "request", request)
    (listed,) = await cluster.list_jobs(harness.namespace, NAME)
    assert listed["metadata"]["name"] == "job"


@apiserver
async def test_the_pods_of_a_few_jobs_are_asked_for_by_name_and_of_many_all(harness, cluster):
    jobs = [
        f"{number:08}-0000-4000-8000-000000000000"
        for number in range(async_client.MAX_UIDS_IN_SELECTOR + 1)
    ]
    for job in jobs:
        labels = {"fedtrain.dev/training": NAME, "batch.kubernetes.io/controller-uid": job}
        pod = {"metadata": {"name": f"pod-{job}", "labels": labels}}
        pod["spec"] = {"containers": [{"name": "c", "image": "i"}]}
        await harness.api.request("POST", harness.path("pods"), pod)

    async def found(wanted):
        listed = await cluster.list_pods(harness.namespace, NAME, wanted)
        return {pod["metadata"]["name"] for pod in listed}

    assert await found(jobs[:2]) == {f"pod-{job}" for job in jobs[:2]}
    assert await found(jobs) == {f"pod-{job}" for job in jobs}


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({}, None),
        ({"https_proxy": "http://proxy:3128"}, "http://proxy:3128"),
        ({"https_proxy": "http://proxy:3128", "no_proxy": "10.0.0.1"}, None),
    ],
)
def test_the_proxy_is_the_configurations_else_the_environments(monkeypatch, environment, expected):
    for name in ("http_proxy", "https_proxy", "no_proxy", "all_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    loaded = api_session.Configuration(host="https://10.0.0.1:443")
    assert api_session.find_proxy(loaded) == expected
    loaded.proxy = "http://own:1"
    assert api_session.find_proxy(loaded) == "http://own:1"


@apiserver
async def test_a_refusal_has_the_message_of_the_api_server(harness, cluster):
    training = Training.from_object(await harness.apply(a_training()))
    service = a_service(training)
    service["spec"]["ports"] = []
    service["spec"]["type"] = "LoadBalancer"
    with pytest.raises(errors.RequestRejected, match="Invalid value"):
        await cluster.create(service, training.uid)


@apiserver
async def test_a_record_of_another_training_is_ignored(harness, cluster):
    training = await harness.apply(a_training())
    await harness.settle()
    uid = training["metadata"]["uid"]
    assert await cluster.get_round(harness.namespace, "digits-00000", uid) is not None
    assert await cluster.get_round(harness.namespace, "digits-00000", "another-uid") is None
    assert await cluster.get_round(harness.namespace, "digits-00001", uid) is None


@apiserver
async def test_our_resources_are_found(cluster):
    assert await cluster.has_crds()


@pytest.fixture
async def mute(monkeypatch):
    """A session with a server that accepts requests and never answers."""
    monkeypatch.setattr(api_session, "TIMEOUT", 0.2)
    connections = []

    async def accept(reader, writer):
        connections.append(writer)

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    configuration = api_session.Configuration(
        host=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    )
    told = []
    session = api_session.ApiSession(configuration)
    session.on_request = lambda *request: told.append(request[:3])
    yield session, told
    await session.close()
    for writer in connections:
        writer.close()
    server.close()


async def test_every_request_has_a_time_limit(mute):
    session, told = mute
    with pytest.raises(errors.Unavailable, match="no response"):
        await session.request("GET", "/apis/batch/v1/namespaces/n/jobs")
    assert told == [("GET", "jobs", "0")]
    assert session.last_response_at == float("-inf")


async def test_a_write_waits_for_a_webhook_that_does_not_answer(monkeypatch):
    """By default, the API server waits ten seconds for a webhook, and then completes the write."""
    monkeypatch.setattr(api_session, "TIMEOUT", 0.1)

    async def goes_on(reader, writer):
        await asyncio.sleep(0.3)
        writer.write(b"HTTP/1.1 201 Created\r\nContent-Length: 2\r\n\r\n{}")
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(goes_on, "127.0.0.1", 0)
    host = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    session = api_session.ApiSession(api_session.Configuration(host=host))
    assert await session.request("POST", "/apis/batch/v1/namespaces/n/jobs", {}) == {}
    await session.close()
    server.close()


@pytest.mark.parametrize("text", ['{"metadata": {"resourceV', "<html>back soon</html>", ""])
async def test_a_success_without_a_json_document_is_an_error(text):
    """A response without JSON was cut off, or comes from a proxy. An unexpected exception would
    stop the operator from renewing its lease."""

    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + text.encode())
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    host = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    session = api_session.ApiSession(api_session.Configuration(host=host))
    with pytest.raises(errors.Unavailable, match="GET /leases/operator: "):
        await session.request("GET", "/leases/operator")
    await session.close()
    server.close()


@pytest.mark.thorough
async def test_a_busy_server_is_asked_again_after_its_retry_after():
    """If the operator gave up its reconcile at every response 429, it would need ten minutes to
    create a thousand Jobs.
    """
    codes, told = [429, 429, 201], []

    async def answer(_: web.BaseRequest) -> web.Response:
        return web.json_response({}, status=codes.pop(0), headers={"Retry-After": "1"})

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    host = f"http://127.0.0.1:{runner.addresses[0][1]}"
    session = api_session.ApiSession(api_session.Configuration(host=host))
    session.on_request = lambda *request: told.append(request[2])
    try:
        assert await session.request("POST", "/apis/batch/v1/namespaces/n/jobs", {}) == {}
        assert told == ["429", "429", "201"]
        codes += [429] * api_session.MAX_THROTTLED_TRIES
        with pytest.raises(errors.Unavailable, match="429"):
            await session.request("GET", "/apis/batch/v1/namespaces/n/jobs")
    finally:
        await session.close()
        await runner.cleanup()


async def test_writes_that_wait_for_a_webhook_leave_a_way_for_the_lease(tmp_path):
    """The operator's 16 workers create up to 128 Jobs at once, and a webhook may take 30 s for
    each."""

    async def answer(request: web.BaseRequest) -> web.Response:
        if request.method == "POST":
            await asyncio.sleep(3600)
        return web.json_response({"holder": "us"})

    runner = web.ServerRunner(web.Server(answer), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(
        f"""
clusters: [{{name: c, cluster: {{server: "http://127.0.0.1:{runner.addresses[0][1]}"}}}}]
contexts: [{{name: c, context: {{cluster: c, user: u}}}}]
users: [{{name: u, user: {{}}}}]
current-context: c
"""
    )
    session = api_session.ApiSession(await api_session.load_config(kubeconfig))
    writes = [asyncio.create_task(session.request("POST", "/jobs", {})) for _ in range(128)]
    await asyncio.sleep(0.1)
    try:
        assert await session.request("GET", "/leases/operator") == {"holder": "us"}
    finally:
        for write in writes:
            write.cancel()
        await asyncio.gather(*writes, return_exceptions=True)
        await session.close()
        await runner.cleanup()


@pytest.mark.parametrize(
    ("path", "resource"),
    [
        ("/api/v1/namespaces/n/pods", "pods"),
        ("/apis/batch/v1/namespaces/n/jobs/digits-train-1", "jobs"),
        ("/apis/batch/v1/namespaces/n/jobs/digits-train-1/status", "jobs/status"),
        ("/apis/fedtrain.dev/v1alpha1", "/apis/fedtrain.dev/v1alpha1"),
    ],
)
def test_the_metrics_label_of_a_request_is_its_resource_without_names(path, resource):
    assert api_session._resource_label(path) == resource


@apiserver
async def test_the_policies_of_a_training_are_accepted_and_its_own(harness):
    allowed = [{"cidr": "10.20.0.0/16", "ports": [443]}, {"cidr": "2001:db8::/32"}]
    await harness.apply(a_training(network={"egress": allowed}, pods="Resident"))
    await harness.reconcile()
    policies = (await harness.api.request("GET", harness.path("networkpolicies")))["items"]
    names = {policy["metadata"]["name"] for policy in policies}
    kinds = ("pods", "outside.ipv4", "outside.ipv6", "hub.ipv4", "hub.ipv6", "callers")
    assert names == {f"digits.{kind}" for kind in kinds}
    uid = (await harness.training())["metadata"]["uid"]
    for policy in policies:
        (owner,) = policy["metadata"]["ownerReferences"]
        assert (owner["uid"], owner["controller"]) == (uid, True)


@apiserver
async def test_a_network_policy_with_another_owner_stops_the_training(harness):
    policy = {"metadata": {"name": "digits.pods"}, "spec": {"podSelector": {}}}
    await harness.api.request("POST", harness.path("networkpolicies"), policy)
    await harness.apply(a_training())
    await harness.settle()
    assert await harness.jobs() == {}
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "NameTaken")
    await harness.delete("networkpolicies", "digits.pods")
    harness.advance_time(minutes=1)
    await harness.settle()
    assert list(await harness.jobs()) == ["digits-prepare-0-1"]


@apiserver
async def test_only_ranges_of_addresses_are_egress(harness):
    for cidr in ("10.20.0.1/16", "example.com", "10.0.0.1"):
        with pytest.raises(errors.RequestRejected, match="not a CIDR range"):
            await harness.apply(a_training(network={"egress": [{"cidr": cidr}]}))


@apiserver
async def test_a_participant_of_two_nodes_has_its_policy_before_its_pods(harness):
    await harness.apply(a_training(["north"], quorum={"minimum": 1}, rounds=1))
    await harness.edit(trainer={"image": "i", "command": ["c"], "nodes": 2})
    await harness.settle()
    await harness.succeed_all()
    await harness.settle()
    policies = (await harness.api.request("GET", harness.path("networkpolicies")))["items"]
    made = {p["metadata"]["name"]: p["metadata"]["creationTimestamp"] for p in policies}
    assert made.keys() == {"digits.pods", "digits.nodes.north", "digits.progress"}
    init = (await harness.jobs())["digits-init-0-north-1"]
    assert made["digits.nodes.north"] <= init["metadata"]["creationTimestamp"]


@apiserver
@pytest.mark.parametrize(("pods", "kept"), [("PerRound", False), ("Resident", True)])
async def test_only_the_pod_template_of_the_hubs_job_is_kept(harness, cluster, pods, kept):
    """A user can write a megabyte into each pod template; a thousand such templates do not fit into
    the operator's memory."""
    await harness.apply(a_training(pods=pods))
    await harness.settle()
    (job,) = await cluster.list_jobs(harness.namespace, NAME)
    assert ("containers" in job["spec"]["template"]["spec"]) is kept
