"""A coordinator and a site train under the rules of a hospital's cluster, with the guide's values.

They are two namespaces of one cluster, each with its own user, registry and default-deny. Volumes
belong to root, so a pod can write to them only through the group that it was assigned.
"""

import json
import os
import re
import sys

import pytest

from devcluster import binaries, cluster, images, shell, stack
from devcluster.layout import Layout
from fedoperator.resources.containers import CONTAINER_SECURITY_CONTEXT
from fedoperator.resources.pod_settings import POD_SECURITY_CONTEXT
from tests.support import e2e
from tests.support.e2e import NAMESPACE, wait_until
from tests.support.restricted import ingress, rules

pytestmark = [pytest.mark.cluster, pytest.mark.release]

SITE = "hospital"
UIDS = {NAMESPACE: 1000740000, SITE: 1000850000}
REGISTRIES = {NAMESPACE: "registry.university.test", SITE: "registry.hospital.test"}
RESOURCES = {"requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"cpu": "1", "memory": "1Gi"}}
SITE_RESOURCES = RESOURCES | {"limits": {"cpu": "1", "memory": "768Mi"}}

SCRIPT = e2e.a_script().replace('{"loss":', '{"uid": os.getuid() // 10000, "loss":')
"""Reports the first six digits of its user, because a status rounds metrics."""

CONNECT = """
import socket, sys
with socket.socket() as client:
    client.settimeout(3)
    print(client.connect_ex((sys.argv[1], int(sys.argv[2]))) == 0)
"""


def helm(namespace, verb, *words):
    where = (f"--kubeconfig={cluster.kubeconfig()}", f"--namespace={namespace}")
    return shell.run(binaries.built("helm"), verb, "fedtrain", *words, *where, seconds=360)


def fedtrain(namespace, *words):
    """Run a command, and answer its question with yes."""
    command = (sys.executable, "-m", "fedoperator.cli", *words, "-n", namespace)
    environment = os.environ | {"KUBECONFIG": str(cluster.kubeconfig())}
    return shell.run(*command, stdin="y\n", environment=environment, seconds=300)


def name_copy(image, namespace):
    """The name of an image in the only registry that a namespace may use."""
    return f"{REGISTRIES[namespace]}/{images.repository(image)}"


def install(namespace, image, *options):
    repository, _, tag = image.rpartition(":")
    named = f"--set-string=image.repository={repository},image.tag={tag}"
    return helm(namespace, "install", stack.CHART, "--wait", named, *options)


def install_restricted(namespace, *options):
    image = name_copy(stack.load_controller(), namespace)
    return install(namespace, image, "-f", stack.CHART / "values-restricted.yaml", *options)


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    """Connect a coordinator and a site, and yield an image with the SDK and NumPy, by digest."""
    with cluster.temporary(Layout(storage=("disk",), network_policies=True)):
        rules.install_policies()
        for namespace, uid in UIDS.items():
            rules.create_project(namespace, uid)
            rules.restrict(namespace, REGISTRIES[namespace])
        image = stack.load_controller(by_digest=True)
        folder = tmp_path_factory.mktemp("tls")
        certificate = ingress.start(image, f"fedtrain-gateway.{NAMESPACE}", folder)
        install_restricted(
            NAMESPACE,
            f"--set=gateway.host={ingress.HOST}",
            "--set=gateway.exchange.size=1Gi,gateway.exchange.accessMode=ReadWriteOnce",
        )
        notes = install_restricted(
            SITE,
            f"--set=site.name={SITE},site.gateway=https://{ingress.HOST}:{ingress.PORT}",
            "--set=site.exchange.size=1Gi,site.exchange.accessMode=ReadWriteOnce,site.resident=10m",
            f"--set-file=site.caFile={certificate}",
        )
        (line,) = re.findall("fedtrain (site add .*)", notes)
        fedtrain(NAMESPACE, *line.split())
        yield image


def a_pod(namespace, labels=None, **changes):
    """A pod that follows all rules, except for `changes` to its container."""
    container = {
        "name": "sleep",
        "image": f"{REGISTRIES[namespace]}/any",
        "command": ["sleep", "600"],
        "resources": RESOURCES,
        "securityContext": CONTAINER_SECURITY_CONTEXT | {"readOnlyRootFilesystem": True},
    }
    spec = {"securityContext": POD_SECURITY_CONTEXT, "containers": [container | changes]}
    metadata = {"name": "other", "namespace": namespace, "labels": labels or {"cost-center": "it"}}
    spec["restartPolicy"] = "Never"
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def as_job(pod):
    template = {"metadata": pod["metadata"], "spec": pod["spec"]}
    return pod | {"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": template}}


@pytest.mark.parametrize("side", [0, 1], ids=["coordinator", "site"])
def test_admission_refuses_whatever_breaks_one_rule(image, side):
    namespace = (NAMESPACE, SITE)[side]
    (other,) = set(UIDS) - {namespace}
    pod = a_pod(namespace)
    assert rules.find_refusal(pod) == rules.find_refusal(as_job(pod)) == ""
    pod["spec"]["securityContext"] = POD_SECURITY_CONTEXT | {"runAsUser": 65532}
    assert "security context constraint" in rules.find_refusal(pod)
    broken = {
        "namespace's registry": a_pod(namespace, image=name_copy(image, other)),
        "requests and limits": a_pod(namespace, resources={"limits": {"memory": "1Gi"}}),
        "label cost-center": a_pod(namespace, labels={"team": "it"}),
        "read-only": a_pod(namespace, securityContext=CONTAINER_SECURITY_CONTEXT),
    }
    for rule, pod in broken.items():
        assert rule in rules.find_refusal(pod)
        assert rule in rules.find_refusal(as_job(pod))


def test_blocking_an_owners_deletion_needs_a_permission(image):
    stack.kubectl("create", "role", "author", "--verb=create", "--resource=configmaps")
    stack.kubectl("create", "rolebinding", "author", "--role=author", "--user=author")
    uid = stack.get("pod", "ingress")["metadata"]["uid"]
    owner = {"apiVersion": "v1", "kind": "Pod", "name": "ingress", "uid": uid}
    metadata = {"name": "owned", "ownerReferences": [owner]}
    owned = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}
    assert rules.find_refusal(owned, "--as=author") == ""
    owner["blockOwnerDeletion"] = True
    assert "cannot set blockOwnerDeletion" in rules.find_refusal(owned, "--as=author")


def test_helm_test_passes(image):
    assert "Succeeded" in helm(NAMESPACE, "test", "--logs")


def read_consent(name):
    found = stack.read(f"/apis/fedtrain.dev/v1alpha1/namespaces/{SITE}/federatedconsents")["items"]
    return next((one.get("status", {}) for one in found if one["metadata"]["name"] == name), {})


def start(name, image, script, **spec):
    """Start a training with a participant on each side, and return the name of its request."""
    offered = name_copy(image, NAMESPACE)
    training = e2e.a_federation(
        *(name, offered),
        rounds=2,
        trainer={"image": offered, "command": ["python", "-c", script], "resources": RESOURCES},
        participants=[{"name": "north"}, {"name": "south", "site": SITE}],
        quorum={"minimum": 2, "deadline": "1h"},
        exchange={"claimName": "fedtrain-sites"},
        **spec,
    )
    stack.apply(training)
    consent = f"{name}.south"
    wait_until("the site is asked", lambda: read_consent(consent).get("state") == "Asked")
    return consent


def use_own_settings(consent, image):
    """Name the site's copy of the image and its own limits, as the guide tells the owner to."""
    repository, _, _ = name_copy(image, SITE).partition("@")
    trainer = {"imageRepository": repository, "resources": SITE_RESOURCES}
    patch = json.dumps({"spec": {"give": {"trainer": trainer}}})
    stack.kubectl("patch", "fedc", consent, "-n", SITE, "--type=merge", "-p", patch)
    fedtrain(SITE, "allowlist")


def list_trainers(name):
    """The pods of a training's participants, on both sides."""
    selector = f"fedtrain.dev/training={name},fedtrain.dev/participant"
    return stack.read(f"/api/v1/pods?labelSelector={selector}")["items"]


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_a_coordinator_and_a_site_train_as_their_assigned_users(image, pods, tmp_path):
    name = pods.lower()
    consent = start(name, image, SCRIPT, pods=pods)
    fedtrain(SITE, "consent", consent)
    wait_until("the image is refused", lambda: e2e.status_of(name).get("reason") == "JobRefused")
    use_own_settings(consent, image)
    assert e2e.reaches(name, "Succeeded")["progress"] == "2/2"
    for number in (1, 2):
        found = e2e.record_of(name, number)["status"]["participants"]
        assert [(one["state"], one["attempt"]) for one in found] == [("Accepted", 1)] * 2
        assert [one["metrics"]["uid"] * 10000 for one in found] == list(UIDS.values())

    # These commands start pods of their own, which must follow the rules too.
    fedtrain(NAMESPACE, "models", "download", name, tmp_path / "model")
    assert list((tmp_path / "model").glob("*.safetensors"))
    assert "the audit log is intact" in fedtrain(SITE, "site", "log", "--copy", tmp_path / "log")


def can_connect(namespace, client, port):
    """Whether a pod can connect to a port of the ingress."""
    command = ("python", "-c", CONNECT, ingress.find_address(), str(port))
    return stack.kubectl("exec", "-n", namespace, client, "--", *command) == "True\n"


def assert_cut_off(namespace, client, port):
    # kube-router leaves a new pod open until it learns the pod's address.
    what = f"{client} in {namespace} cannot reach port {port}"
    wait_until(what, lambda: not can_connect(namespace, client, port), seconds=60)
    assert can_connect("default", "control", port)


def test_only_the_agent_gets_out_and_only_to_the_gateways_port(image):
    consent = start("held", image, e2e.a_script("time.sleep(600)"))
    fedtrain(SITE, "consent", consent)
    use_own_settings(consent, image)
    stack.kubectl("run", "control", f"--image={image}", "--", "sleep", "600")
    for namespace in UIDS:
        stack.apply(a_pod(namespace, image=name_copy(image, namespace)))
    for pod in (("default", "pod/control"), (NAMESPACE, "pod/other"), (SITE, "pod/other")):
        stack.kubectl("wait", "-n", *pod, "--for=condition=Ready", "--timeout=120s", seconds=130)

    def find_running():
        running = [pod for pod in list_trainers("held") if pod["status"]["phase"] == "Running"]
        by_namespace = {pod["metadata"]["namespace"]: pod for pod in running}
        return by_namespace if len(by_namespace) == 2 else None

    trainers = wait_until("both participants train", find_running)
    (at_site,) = trainers[SITE]["spec"]["containers"]
    assert (at_site["image"], at_site["resources"]) == (name_copy(image, SITE), SITE_RESOURCES)

    assert can_connect(SITE, "deploy/fedtrain-agent", ingress.PORT)
    assert_cut_off(SITE, "deploy/fedtrain-agent", ingress.OTHER_PORT)
    assert_cut_off(NAMESPACE, "deploy/fedtrain", ingress.PORT)
    assert_cut_off(NAMESPACE, "deploy/fedtrain-gateway", ingress.PORT)
    for namespace, trainer in trainers.items():
        assert_cut_off(namespace, trainer["metadata"]["name"], ingress.PORT)
        assert_cut_off(namespace, "other", ingress.PORT)  # only default-deny selects this pod
    wait_until("the check", lambda: "time" in read_consent(consent)["context"]["network"])
    verdict = read_consent(consent)["context"]["network"]["verdict"]
    assert verdict in ("Enforced", "OpenAtStart")
    stack.kubectl("delete", "fedt", "held", "-n", NAMESPACE)


def test_a_copy_in_the_sites_values_serves_a_trial_and_an_unedited_consent(image):
    upgrade = (SITE, "upgrade", stack.CHART, "--reset-then-reuse-values", "--wait")
    helm(*upgrade, f"--set=trainingPods.recipesImage={name_copy(image, SITE)}")
    consent = start("copied", image, SCRIPT)
    assert f"The trial of {consent} has passed" in fedtrain(SITE, "site", "check", consent)
    fedtrain(SITE, "consent", consent)
    assert e2e.reaches("copied", "Succeeded")["progress"] == "2/2"
    helm(*upgrade, "--set=trainingPods.recipesImage=")


def test_trainings_that_openshift_blocks_finish_after_the_cure_that_describe_names(image):
    project, names = "newcomer", {"perround": "PerRound", "resident": "Resident"}
    rules.create_project(project, 1000960000)
    install(project, stack.load_controller(), "--set=crds.enabled=false")
    for name, pods in names.items():
        training = e2e.a_federation(
            *(name, image),
            rounds=1,
            retries=0,
            pods=pods,
            trainer={"image": image, "command": ["python", "-c", SCRIPT]},
            participants=[{"name": "north"}],
            quorum={},
            exchange={"size": "1Gi", "accessModes": ["ReadWriteOnce"]},
        )
        training["metadata"]["namespace"] = project
        stack.apply(training)

    def list_values(field):
        return {stack.training(n, namespace=project).get("status", {}).get(field) for n in names}

    wait_until("both are refused", lambda: list_values("reason") == {"FailedCreate"})
    assert list_values("phase") == {"Blocked"}
    described = fedtrain(project, "describe", "resident")
    (cure,) = set(re.findall("set `(.+?)` in the chart's values", " ".join(described.split())))

    value = f"--set={cure.replace(': ', '=')}"
    helm(project, "upgrade", stack.CHART, "--reset-then-reuse-values", value)
    wait_until("both end", lambda: list_values("phase") <= {"Succeeded", "Failed"})
    assert list_values("phase") == {"Succeeded"}
    for name in names:
        (north,) = stack.record(name, 1, namespace=project)["status"]["participants"]
        assert north["metrics"]["uid"] == 100096
