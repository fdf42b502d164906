"""The agent's own code under the chart's Role and admission policies: defaults for pods, their
volumes, and the network check. The tests act as the Job controller, scheduler and kubelet."""

import contextlib
import copy
import functools
import json
import os
import socket
import uuid
from concurrent.futures import Future
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.api.recipe import build_command
from fedoperator.resources import claims, job_status, placement, pod_status
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import namespace_cache, steps
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from fedoperator.sites.agent.ledger import copies
from fedoperator.sites.agent.network import check, probe, probe_job
from fedoperator.sites.agent.runner.kube_jobs import JobHost
from fedoperator.sites.agent.runner.local_hub import LocalHub
from fedoperator.sites.agent.runner.resident import ResidentRunner
from fedoperator.sites.records import storage
from fedoperator.sites.records.consent.coverage import parse_consent
from fedtrain.contract import Message, Role, output_folder
from fedtrain.privacy import ledger
from tests.support.chart.installed_site import NAME, Hospital, try_job, wait_for
from tests.support.controller import job_statuses, volcano
from tests.support.sites.offers import PINNED, an_offer

pytestmark = pytest.mark.apiserver

DIGEST, OTHER_DIGEST = PINNED.partition("@")[2], "sha256:" + "7" * 64
RECIPES = f"harbor.example/recipes:v1@{OTHER_DIGEST}"
OWN = {
    "imageRepository": "harbor.example:5000/copies/digits",
    "schedulerName": "kai",
    "resources": {"limits": {"nvidia.com/mig-1g.10gb": 4, "cpu": 2}},
}
DEFAULTS = {
    "recipesImage": RECIPES,
    "supplementalGroups": [1000740000],
    "imagePullSecrets": [{"name": "mirror"}],
    "nodeSelector": {"pool": "training"},
    "tolerations": [{"key": "training", "operator": "Exists"}],
    "labels": {"team": "radiology", "empty": ""},
    "annotations": {"note": 'it\'s "$(A)" <\\é>\n', "karpenter.sh/do-not-disrupt": ""},
    "allowed": {"labels": ["ward"], "annotations": ["fuse=true"], "serviceAccounts": ["scans"]},
}
ADDED = {
    "podLabels": {"ward": "oncology"},
    "podAnnotations": {"fuse": "true"},
    "serviceAccountName": "scans",
}
ADDRESS = f"127.1.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
"""An address of this process's own, because the agent's ports are fixed."""


@pytest.fixture(scope="module")
def hospital(kubectl, helm, tmp_path_factory):
    made = Hospital(kubectl, helm, f"site-{uuid.uuid4().hex[:8]}", tmp_path_factory.mktemp("site"))
    values = made.folder / "values.json"
    values.write_text(json.dumps({"trainingPods": DEFAULTS, "imagePullSecrets": [{"name": "own"}]}))
    made.install("--set=crds.enabled=false", "--set=site.resident=10m", f"--values={values}")
    made.write_consent(give={"data": {"claimName": "ct-scans"}, "scratch": {"claimName": "state"}})
    made.write_consent("added.hospital-a", {"trainer": ADDED})
    made.write_consent("own.hospital-a", {"trainer": OWN})
    made.write_consent("recipe.hospital-a", {}, image=f"far.example/recipes@{OTHER_DIGEST}")
    made.update_allowlist()
    for name, more in (("fedtrain-site", {"volumeName": "disk"}), ("ct-scans", {})):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": name}, "spec": spec | more}
        made.owner.post(made.owner.core_path("persistentvolumeclaims"), claim)
    made.owner.post(made.owner.core_path("serviceaccounts"), {"metadata": {"name": "default"}})
    made.wait_for_policies(made.make_job(chart=made.read_chart()))
    yield made
    made.run_helm("uninstall")


@pytest.fixture
def cache(hospital, monkeypatch):
    """The agent's view of its namespace, which lists on every poll instead of watching."""
    load_config = functools.partial(namespace_cache.load_config, hospital.folder / "kubeconfig")
    monkeypatch.setattr(namespace_cache, "load_config", load_config)
    monkeypatch.setattr(namespace_cache, "RESYNC_PERIOD", 0)
    monkeypatch.setattr(job_status, "STARTUP_GRACE", timedelta(0))
    monkeypatch.setattr(check, "_PAUSE", 0.05)
    made = namespace_cache.NamespaceCache(hospital.namespace, "hospital-a")
    made._watch = Future()
    made.refresh()
    yield made
    made.call(made.cluster._api.close())
    made._loop.call_soon_threadsafe(made._loop.stop)
    wait_for(lambda: not made._loop.is_running())
    made._loop.close()
    hospital.kubectl("delete", "jobs", "--all", "-n", hospital.namespace)


def test_pods_get_the_defaults_of_the_sites_chart(hospital):
    chart = hospital.read_chart()
    recipe = an_offer(command=build_command("TextClassification"), resources=None)
    large = an_offer(resources={"limits": {"nvidia.com/gpu": 4}})
    jobs = [hospital.make_job(offer, chart=chart) for offer in (recipe, large)]
    assert [try_job(hospital.agent, job) for job in jobs] == ["", ""]
    meta, pod = jobs[0]["spec"]["template"]["metadata"], jobs[0]["spec"]["template"]["spec"]
    assert meta["labels"].items() >= {("team", "radiology"), ("sidecar.istio.io/inject", "false")}
    opt_outs = BUILT_IN.build_annotations(is_strict=True)
    assert meta["annotations"] == opt_outs | DEFAULTS["annotations"]
    for name in ("imagePullSecrets", "nodeSelector", "tolerations"):
        assert pod[name] == DEFAULTS[name]
    assert pod["containers"][0]["resources"]["requests"] == BUILT_IN.recipe_requests
    assert jobs[1]["spec"]["template"]["spec"]["volumes"][-1]["emptyDir"]["sizeLimit"] == "4096Mi"


@pytest.mark.promise
def test_only_the_jobs_of_the_owners_consent_get_its_additions(hospital):
    chart = hospital.read_chart()
    job = hospital.make_job(an_offer({"training": "added"}), "added.hospital-a", chart)
    assert try_job(hospital.agent, job) == ""
    added = job["spec"]["template"]
    assert added["spec"]["automountServiceAccountToken"] is False
    for other, why in (
        (hospital.make_job(chart=chart), "the allowlist"),
        (hospital.make_probe(ADDRESS), "the network check"),
    ):
        assert try_job(hospital.agent, other) == ""
        for part, field in (
            ("metadata", "labels"),
            ("metadata", "annotations"),
            ("spec", "serviceAccountName"),
        ):
            changed = copy.deepcopy(other)
            changed["spec"]["template"][part][field] = added[part][field]
            assert why in try_job(hospital.agent, changed)


@pytest.mark.promise
def test_a_consent_cannot_add_what_the_chart_does_not_list(hospital):
    chart = hospital.read_chart()
    wide = {"labels": ["egress"], "annotations": ["fuse"], "service_accounts": ["admin"]}
    defaults = chart.defaults.replace(allowed=chart.defaults.allowed.replace(**wide))
    for name, trainer in {
        "labels": {"podLabels": {"egress": "all"}},
        "annotations": {"podAnnotations": {"fuse": "other"}},
        "service": {"serviceAccountName": "admin"},
    }.items():
        hospital.write_consent(f"{name}.hospital-a", {"trainer": trainer})
        hospital.update_allowlist()
        offer = an_offer({"training": name})
        job = hospital.make_job(offer, f"{name}.hospital-a", replace(chart, defaults=defaults))
        wait_for(lambda job=job: "-pods'" in try_job(hospital.agent, job))
        assert f".{name}" in try_job(hospital.agent, job)


def get_pod(job):
    return job["spec"]["template"]["spec"]


@pytest.mark.promise
def test_a_copy_runs_only_with_the_allowed_digest_and_from_the_owners_repository(hospital):
    chart, repository = hospital.read_chart(), OWN["imageRepository"]
    job = hospital.make_job(an_offer({"training": "own"}), "own.hospital-a", chart)
    (container,) = get_pod(job)["containers"]
    assert (container["image"], get_pod(job)["schedulerName"]) == (f"{repository}@{DIGEST}", "kai")
    assert try_job(hospital.agent, job) == ""
    for image in (f"{repository}@{OTHER_DIGEST}", f"{repository}:v1", f"other@{DIGEST}", RECIPES):
        container["image"] = image
        assert "another image" in try_job(hospital.agent, job)


@pytest.mark.promise
def test_the_charts_recipes_image_is_a_copy_and_alone_gets_the_releases_secrets(hospital):
    chart = hospital.read_chart()
    offer = an_offer({"training": "recipe"}, image=f"far.example/recipes@{OTHER_DIGEST}")
    job = hospital.make_job(offer, "recipe.hospital-a", chart)
    pod = get_pod(job)
    assert pod["containers"][0]["image"] == RECIPES
    assert pod["imagePullSecrets"] == [{"name": "mirror"}, {"name": "own"}]
    assert try_job(hospital.agent, job) == ""
    pod["containers"][0]["image"] = offer.trainer.image
    assert "imagePullSecrets" in try_job(hospital.agent, job)
    del pod["imagePullSecrets"]  # as from an agent before 0.8.0
    assert try_job(hospital.agent, job) == ""


@pytest.mark.promise
def test_pods_have_only_the_supplemental_groups_of_the_sites_chart(hospital):
    for job in (hospital.make_job(chart=hospital.read_chart()), hospital.make_probe(ADDRESS)):
        groups = get_pod(job)["securityContext"]["supplementalGroups"]
        assert groups == DEFAULTS["supplementalGroups"]
        assert try_job(hospital.agent, job) == ""
        groups.append(4000)
        assert "trainingPods.supplementalGroups" in try_job(hospital.agent, job)


def test_the_owners_scheduler_learns_how_many_pods_a_task_needs(hospital):
    job = hospital.make_job(
        an_offer({"training": "own"}, nodes=3), "own.hospital-a", hospital.read_chart()
    )
    assert job["metadata"]["annotations"]["kai.scheduler/batch-min-member"] == "3"
    assert try_job(hospital.agent, job) == ""


def add_pod(hospital, pod, status, **spec):
    path, name = hospital.owner.core_path("pods"), pod["metadata"]["name"]
    hospital.owner.post(path, pod | {"spec": pod["spec"] | spec})
    hospital.owner.merge_patch(f"{path}/{name}/status", {"status": status})
    return hospital.owner.read(f"{path}/{name}")


@pytest.fixture
def runner(hospital, cache, tmp_path):
    folder = RunDir(tmp_path)
    folder.create_subfolders()
    return JobHost(cache, "hospital-a", hospital.read_chart(), folder)


def start_task(runner, cache):
    runner.start(an_offer(), parse_consent(NAME, cache.consents[NAME])[0])
    runner.poll()
    (job,) = cache.jobs
    return job


def test_a_task_moves_to_the_agents_node_without_failing(hospital, cache, runner, tmp_path):
    agent = hospital.kubectl.read("deployment", "fedtrain-agent", "-n", hospital.namespace)
    holder = agent["spec"]["template"]
    holder["metadata"]["name"] = "agent"
    add_pod(hospital, holder, {"phase": "Running"}, nodeName="one")
    job = start_task(runner, cache)
    ((preferred,),) = job["spec"]["template"]["spec"]["affinity"]["podAffinity"].values()
    wanted = preferred["podAffinityTerm"]["labelSelector"]["matchLabels"]
    assert wanted.items() <= holder["metadata"]["labels"].items()
    assert not placement.list_required_nodes(job["spec"]["template"]["spec"])

    placed = {"conditions": [{"type": "PodScheduled", "status": "True"}]}
    pod = add_pod(hospital, job_statuses.pod(job, "a"), placed, nodeName="two")
    event = {
        "metadata": {"name": "attach"},
        "involvedObject": {"uid": pod["metadata"]["uid"], "namespace": hospital.namespace},
        "type": "Warning",
        "reason": "FailedAttachVolume",
        "message": 'Multi-Attach error for volume "disk" Volume is already used by pod(s) agent',
    }
    hospital.owner.post(hospital.owner.core_path("events"), event)
    runner.poll()
    assert not runner.statuses()[an_offer().id].finished
    runner.poll()
    assert not runner.statuses()
    job = start_task(runner, cache)
    assert placement.list_required_nodes(job["spec"]["template"]["spec"]) == {"one"}

    add_pod(hospital, job_statuses.pod(job, "b"), unschedulable("1 node(s) had untolerated taint"))
    waiting = read_waiting(runner, cache, tmp_path)
    assert waiting.startswith("VolumeNodeConflict: ")
    assert "fedtrain-site (on node one with pod agent)" in waiting


def test_only_an_empty_scratch_disk_gets_the_group_and_the_task_does_not_fail(
    hospital, cache, runner
):
    seen = []
    for result in ({"empty": ["state"]}, {"checked": True}, None):
        job = start_task(runner, cache)
        pod, name = get_pod(job), job["metadata"]["name"]
        seen.append((pod["securityContext"].get("fsGroup"), claims.list_mounted(pod)))
        if result is None:
            break
        code, made = pod_status.PREPARING_EXIT, job_statuses.pod(job, uuid.uuid4().hex[:5])
        add_pod(hospital, made, job_statuses.ended(made, code, Message(result=result)))
        path = f"/apis/batch/v1/namespaces/{hospital.namespace}/jobs/{name}/status"
        hospital.owner.merge_patch(path, {"status": job_statuses.job_failed(name, code)})
        runner.poll()
        assert not runner.statuses()[an_offer().id].finished
        runner.poll()
        assert not runner.statuses()
    whole = (None, ["fedtrain-site", "ct-scans", "state"])
    assert seen == [whole, (65532, ["state"]), whole]
    assert pod["containers"][0]["command"][:3] == ["python", "-m", "fedtrain.launch"]


def unschedulable(message):
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}
    return {"conditions": [condition | {"message": message}]}


def read_waiting(runner, cache, folder):
    runner.poll()
    store = ClusterConsentStore(cache, RunDir(folder), explain_wait=runner.explain_wait)
    store.check(an_offer(), datetime.now(UTC))
    return cache.consents[NAME]["status"].get("waiting")


def test_the_consent_names_an_unbound_claim_until_the_job_is_gone(
    hospital, cache, runner, tmp_path
):
    status = unschedulable("pod has unbound immediate PersistentVolumeClaims")
    add_pod(hospital, job_statuses.pod(start_task(runner, cache), "c"), status)
    assert "ClaimUnbound: PersistentVolumeClaim 'ct-scans'" in read_waiting(runner, cache, tmp_path)
    runner.stop(runner.statuses()[an_offer().id])
    assert read_waiting(runner, cache, tmp_path) is None


@pytest.mark.parametrize("is_stuck", [True, False])
def test_new_settings_replace_only_a_job_that_cannot_start(
    hospital, cache, runner, tmp_path, is_stuck
):
    pod = job_statuses.pod(start_task(runner, cache), uuid.uuid4().hex[:5])
    state = {"waiting": {"reason": "ErrImagePull"}} if is_stuck else {"running": {}}
    status = {
        "conditions": [{"type": "PodScheduled", "status": "True"}],
        "containerStatuses": [{"name": "train", "image": PINNED, "state": state}],
    }
    add_pod(hospital, pod, status)
    waiting = read_waiting(runner, cache, tmp_path) or ""
    assert ("spec.give.trainer.imageRepository" in waiting) == is_stuck
    assert (f"fedtrain allowlist -n {hospital.namespace}" in waiting) == is_stuck
    runner.poll()
    assert runner.statuses()

    path = hospital.owner.resource_path("federatedconsents", NAME)
    secrets = {"imagePullSecrets": [{"name": "mirror"}]}
    hospital.owner.merge_patch(path, {"spec": {"give": {"trainer": secrets}}})
    runner.poll()
    runner.poll()
    hospital.owner.merge_patch(path, {"spec": {"give": {"trainer": None}}})
    assert bool(runner.statuses()) != is_stuck


def test_a_stuck_resident_job_is_replaced_without_a_failure_or_a_charge(hospital, cache, tmp_path):
    budget = {"epsilon": 8, "delta": 1e-5, "rounds": 5}
    offer, folder = (
        replace(an_offer({"round": 4, "budget": budget}), resident=True),
        RunDir(tmp_path),
    )

    def poll():
        runner.poll()
        assert ledgers.poll(runner.statuses()) == ""
        assert not any(status.finished for status in runner.statuses().values())

    def start():
        consent = parse_consent(NAME, cache.consents[NAME])[0]
        if (problem := ledgers.hand_out(offer, consent.spec.give)) is None:
            storage.make_folders(folder, offer)
            runner.start(offer, consent)
        poll()
        return problem

    def give(trainer):
        path = hospital.owner.resource_path("federatedconsents", NAME)
        hospital.owner.merge_patch(path, {"spec": {"give": {"trainer": trainer}}})

    with folder.lock("agent"), contextlib.ExitStack() as stack:
        storage.prepare(folder)
        host = JobHost(cache, "hospital-a", hospital.read_chart(), folder)
        runner = ResidentRunner(host, folder, LocalHub(lambda: None), 60, print)
        stack.callback(runner.close)
        stack.callback(give, None)
        ledgers = copies.LedgerCopies(folder, lambda *_: None, print, runner.has_processes)
        assert start() is None
        (first,) = cache.jobs
        pod = add_pod(hospital, job_statuses.pod(first, "r"), unschedulable("Insufficient cpu"))
        give({"schedulerName": "kai"})
        poll()
        poll()
        assert not runner.statuses()
        assert start().reason == copies.QUEUED  # the old pod could still begin
        hospital.owner.delete(hospital.owner.core_path("pods", pod["metadata"]["name"]))
        poll()
        assert ledgers.find_refusal(offer.id) is None
        assert start() is None
        (second,) = cache.jobs
        assert second["metadata"]["labels"] == first["metadata"]["labels"]
        assert get_pod(second)["schedulerName"] == "kai"
        assert host.statuses()[f"{offer.id}-resident"].uid == runner.statuses()[offer.id].uid
        given = parse_consent(NAME, cache.consents[NAME])[0].spec.give
        assert not ledger.read(copies.locate(tmp_path, offer, given).folder).updates


def fail_on_a_node(hospital, runner, cache):
    runner.poll()
    (job,) = cache.jobs
    pod = job_statuses.pod(job, uuid.uuid4().hex[:5])
    ended = job_statuses.ended(pod, 1, Message(reason="ScriptFailed"))
    add_pod(hospital, pod, ended, nodeName="gpu-7")
    name = job["metadata"]["name"]
    path = f"/apis/batch/v1/namespaces/{hospital.namespace}/jobs/{name}/status"
    hospital.owner.merge_patch(path, {"status": job_statuses.job_failed(name, 1)})
    runner.poll()
    (failed,) = runner.statuses().values()
    return failed


def start_retry(runner, cache):
    offer = an_offer({"attempt": 2})
    runner.start(offer, parse_consent(NAME, cache.consents[NAME])[0])
    runner.poll()
    return next(job for job in cache.jobs if job["metadata"]["name"] == offer.workload_name)


@pytest.fixture
def shared_claims(monkeypatch):
    """Take the site's claims for ReadWriteMany, since their access modes cannot be changed."""
    monkeypatch.setattr(claims, "is_single_node", lambda _: False)


@pytest.mark.promise
@pytest.mark.parametrize("resident", [False, True])
@pytest.mark.parametrize("role", [Role.TRAIN, Role.EVALUATE])
def test_a_site_avoids_a_failed_node_without_revealing_it_or_a_private_failure(
    hospital, cache, tmp_path, shared_claims, role, resident
):
    task = {"role": role, "round": 5, "budget": {"epsilon": 8, "delta": 1e-5, "rounds": 5}}
    task["output"] = output_folder(role, "hospital-a", 5, 1)
    offer = replace(an_offer(task), resident=resident)
    consent = parse_consent(NAME, cache.consents[NAME])[0]
    folder = RunDir(tmp_path)
    with folder.lock("agent"):
        storage.prepare(folder)
        host = JobHost(cache, "hospital-a", hospital.read_chart(), folder)
        runner = ResidentRunner(host, folder, LocalHub(lambda: None), 60, print)
        with contextlib.closing(runner):
            ledgers = copies.LedgerCopies(folder, lambda *_: None, print, runner.has_processes)
            assert ledgers.hand_out(offer, consent.spec.give) is None
            storage.make_folders(folder, offer)
            runner.start(offer, consent)
            failed = fail_on_a_node(hospital, runner, cache)
            job = start_retry(runner, cache)
    assert "gpu-7" in failed.problem.message
    assert "gpu-7" not in str(steps._failed_progress(steps.TaskState(offered=None), failed, None))
    assert ("gpu-7" in str(get_pod(job).get("affinity"))) == (role is Role.TRAIN)


def find_probe(hospital):
    jobs = f"/apis/batch/v1/namespaces/{hospital.namespace}/jobs"
    return hospital.owner.read(f"{jobs}/{probe_job.NAME}")


def end_probe(hospital, code):
    wait_for(lambda: find_probe(hospital))
    pod = job_statuses.pod(find_probe(hospital), uuid.uuid4().hex[:5])
    add_pod(hospital, pod, job_statuses.ended(pod, code, Message()))


def await_report(network):
    wait_for(lambda: not network.is_running)
    return network.read()


def test_the_agent_answers_the_probe_and_remembers_a_gap(hospital, cache):
    network = check.NetworkCheck(cache, hospital.make_probe(ADDRESS))
    assert network.read().verdict == "NotChecked"
    for code, verdict in (
        *((code, "NotChecked") for code in (0, 1, 137)),
        *((code, name) for name, code in probe.EXIT_CODES.items()),
        (probe.EXIT_CODES["Enforced"], "OpenAtStart"),
    ):
        network.start()
        wait_for(lambda: find_probe(hospital))
        assert probe.measure(lambda port: probe.connect(ADDRESS, port), pause=0) == "NotEnforced"
        end_probe(hospital, code)
        assert await_report(network).verdict == verdict
        assert find_probe(hospital) is None
    network.refresh(datetime.now(UTC) + timedelta(hours=2))
    assert not network.is_running
    network.refresh(datetime.now(UTC) + timedelta(days=2))
    end_probe(hospital, probe.EXIT_CODES["NotEnforced"])
    assert await_report(network).verdict == "NotEnforced"


def test_a_probe_that_does_not_run_shows_nothing(hospital, cache, monkeypatch):
    def explain(job):
        network = check.NetworkCheck(cache, job)
        network.start()
        assert await_report(network).verdict == "NotChecked"
        return network.read().message

    job = hospital.make_probe(ADDRESS)
    assert "chart is too old" in explain(None)
    assert "denied" in explain(hospital.make_probe(ADDRESS, "other"))
    with socket.create_server((ADDRESS, probe.FORBIDDEN_PORT)):
        assert "in use" in explain(job)
    # What an earlier agent has left does not count, and no pod appears for the new Job.
    cache.call(cache.cluster.create(job, ""))
    end_probe(hospital, probe.EXIT_CODES["Enforced"])
    monkeypatch.setattr(probe_job, "TIME_LIMIT", 0.2)
    assert "has not finished" in explain(job)


def test_a_sites_finished_job_loses_its_podgroup_in_volcano(hospital, runner):
    """The agent has the chart's Role here."""
    hospital.kubectl("apply", "-f", "-", document=volcano.CRD)
    hospital.kubectl("wait", "crd", volcano.CRD["metadata"]["name"], "--for=condition=Established")
    job = hospital.make_job(an_offer({"training": "own"}), "own.hospital-a", hospital.read_chart())
    jobs, groups = (
        f"/apis/batch/v1/namespaces/{hospital.namespace}/jobs",
        volcano.locate_groups(hospital.namespace),
    )
    job = hospital.agent.post(jobs, job)
    hospital.owner.post(groups, volcano.a_group(job))
    runner.poll()
    assert hospital.owner.read(groups)["items"]
    failed = job_statuses.job_failing("BackoffLimitExceeded", "a pod has failed")
    status = job_statuses.with_status(job, failed)["status"]
    hospital.owner.merge_patch(f"{jobs}/{job['metadata']['name']}/status", {"status": status})
    runner.poll()
    assert not hospital.owner.read(groups)["items"]
