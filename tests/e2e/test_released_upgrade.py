"""`helm upgrade` from the last release loses no round of a training, and needs no new consent.

The test has a cluster of its own, because it installs the released CRDs. The site is a second
namespace. Trainers run the released controller's image, which has the SDK and NumPy.
NetworkPolicies are enforced, so that a new one cannot cut off an agent unnoticed.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.certificates import a_certificate
from devcluster import binaries, cluster, images, lock, settings, shell, stack
from devcluster.layout import Layout
from fedoperator.resources import claims
from fedtrain import contract
from tests.support.e2e import (
    NAMESPACE,
    PRIVATE_SCRIPT,
    a_federation,
    a_script,
    create_claim,
    find_folder,
    pods,
    reaches,
    record_of,
    status_of,
    wait_until,
)
from tests.support.releases import LATEST, unpack_release
from tests.support.sites.tls_proxy import an_entrance
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

SITE, CONSENT, ROUNDS = "hospital", "remote.south", 4
RELEASED_IMAGE = f"localhost/fedtrain/released:{LATEST}"
UPGRADES = {
    1: ("--reuse-values", [NAMESPACE]),
    2: ("--reuse-values", [SITE]),
    3: ("--reset-then-reuse-values", [SITE, NAMESPACE]),
}
"""The flags and the releases for each round. Only the last ones bring the chart's new defaults."""
TRAININGS: dict[str, dict[str, Any]] = {
    "plain": {"output": {"claimName": "models"}, "exchange": {"size": "1Gi"}},
    "resident": {"pods": "Resident", "exchange": {"size": "1Gi"}},
    "remote": {
        "participants": [{"name": "north"}, {"name": "south", "site": SITE}],
        "exchange": {"claimName": "fedtrain-sites"},
    },
}
GATE = f"""print("holding round", rnd.number)
    while rnd.number < {ROUNDS} and not os.path.exists(f"/tmp/{{rnd.number}}"): time.sleep(0.2)"""
"""All rounds but the last wait for a file, so that they outlast an upgrade."""


@dataclass(frozen=True)
class Release:
    """The released code, and its image by digest."""

    source: Path
    python_path: str
    trainer: str

    def fedtrain(self, *words: str, typed: str = "") -> str:
        variables = {"PYTHONPATH": self.python_path, "KUBECONFIG": str(cluster.kubeconfig())}
        command = (sys.executable, "-m", "fedoperator.cli", *words)
        return shell.run(*command, environment=variables, stdin=typed, seconds=120)


def upgrade(namespace: str, chart: Path, image: str, *options: str) -> str:
    repository, _, tag = image.rpartition(":")
    return shell.run(
        *(binaries.built("helm"), "upgrade", "fedtrain", chart, "--wait", *options),
        *(f"--kubeconfig={cluster.kubeconfig()}", f"--namespace={namespace}"),
        *(f"--set=image.repository={repository}", f"--set-string=image.tag={tag}"),
        seconds=360,
    )


def build_released(tag: str, source: Path, target: str) -> None:
    images.build(images.Build(tag=tag, context=source, target=target))


@pytest.fixture
def released(tmp_path: Path) -> Iterator[Release]:
    """A cluster with a coordinator and a site of the last release."""
    source, tag = tmp_path / "released", RELEASED_IMAGE
    python_path = unpack_release(
        LATEST, source, "charts", "Dockerfile", "requirements", "constraints.txt"
    )
    with lock.alone("images", seconds=3600):
        build_released(tag, source, "controller")
    with cluster.temporary(Layout(network_policies=True)):
        release = Release(source, python_path, images.load(tag, by_digest=True))
        options = ("--install", "--set=networkPolicy.enabled=true")
        install = (source / "charts/fedtrain", images.pullable(tag), *options)
        for namespace in (NAMESPACE, SITE):
            stack.make_namespace(namespace)
        upgrade(NAMESPACE, *install, "--set=gateway.host=fed.test,gateway.exchange.size=1Gi")
        gateway = stack.get("service", "fedtrain-gateway", "-n", NAMESPACE)["spec"]["clusterIP"]
        here = settings.settings().place.host_address
        certificate, key = a_certificate(tmp_path, here)
        with an_entrance(here, certificate, key, (gateway, 80)) as url:
            values = f"--set=site.name={SITE},site.gateway={url},site.exchange.size=1Gi"
            notes = upgrade(SITE, *install, values, f"--set-file=site.caFile={certificate}")
            (line,) = re.findall("fedtrain (site add .*)", notes)
            release.fedtrain(*line.split(), "-n", NAMESPACE)
            yield release


def start(name: str, image: str, script: str, **changes: Any) -> None:
    spec = {
        "rounds": ROUNDS,
        "quorum": {"minimum": 2, "deadline": "1h"},
        "participants": [{"name": "north"}, {"name": "south"}],
        "trainer": {"image": image, "command": ["python", "-c", script]},
    }
    stack.apply(a_federation(name, image, **spec | changes))


def read_consent(name: str = CONSENT) -> dict[str, Any]:
    found = stack.read(f"/apis/fedtrain.dev/v1alpha1/namespaces/{SITE}/federatedconsents")["items"]
    return next((one for one in found if one["metadata"]["name"] == name), {})


def allow(released: Release, name: str, *options: str) -> None:
    wait_until("a request", lambda: read_consent(name).get("status", {}).get("state") == "Asked")
    released.fedtrain("consent", name, "-n", SITE, *options, typed="y\n")


def wait_for_trainers(number: int) -> set[tuple[str, str]]:
    """The namespace and name of each participant's pod, once all are held in this round."""

    def find() -> set[tuple[str, str]] | None:
        query = "labelSelector=fedtrain.dev/participant&fieldSelector=status.phase=Running"
        running = [pod["metadata"] for pod in stack.read(f"/api/v1/pods?{query}")["items"]]
        found = {(pod["namespace"], pod["name"]) for pod in running}
        if len(found) != 2 * len(TRAININGS) or any(
            status_of(n)["round"] < number for n in TRAININGS
        ):
            return None
        logs = (stack.kubectl("logs", "-n", *pod) for pod in found)
        return found if all(f"holding round {number}" in log for log in logs) else None

    return wait_until(f"all participants are in round {number}", find, pause=2)


def list_images(namespace: str) -> set[str]:
    """The images of the pods of a Helm release's Deployments."""
    return {
        pod["spec"]["containers"][0]["image"]
        for pod in stack.read(f"/api/v1/namespaces/{namespace}/pods")["items"]
        if "pod-template-hash" in pod["metadata"]["labels"]
    }


def list_digests(name: str) -> list[str]:
    return [record_of(name, n)["status"]["globalModel"]["digest"] for n in range(ROUNDS + 1)]


def train_with_released_agent(released: Release) -> None:
    """Run a whole training whose offers come from the new operator."""
    start("mixed", released.trainer, a_script(), rounds=1, **TRAININGS["remote"])
    allow(released, "mixed.south")
    reaches("mixed", "Succeeded")
    mixed, still = (record_of(name, 1)["status"]["globalModel"] for name in ("mixed", "still"))
    assert mixed["digest"] == still["digest"]
    assert list_images(SITE) == {images.pullable(RELEASED_IMAGE)}


def test_trainings_continue_in_their_pods_and_with_their_consent(released):
    image = stack.load_controller()
    create_claim("models")
    start("still", released.trainer, a_script(), pods="Resident")
    for name, changes in TRAININGS.items():
        start(name, released.trainer, a_script(GATE), **changes)
    allow(released, CONSENT)
    given = read_consent()
    reaches("still", "Succeeded")
    wait_until(
        "its pods end", lambda: all(p["status"]["phase"] != "Running" for p in pods("still"))
    )

    for number, (flags, namespaces) in UPGRADES.items():
        trainers = wait_for_trainers(number)
        for namespace in namespaces:
            upgrade(namespace, stack.CHART, image, *flags.split())
            wait_until("the old pods are gone", lambda at=namespace: list_images(at) == {image})
        if SITE not in namespaces:
            train_with_released_agent(released)
        start("plain", released.trainer, a_script(GATE), **TRAININGS["plain"])  # unchanged
        assert wait_for_trainers(number) == trainers
        assert status_of("plain")["exchangeAccess"] == "Served"
        for pod in pods("plain", "fedtrain.dev/role=train"):
            assert "plain-exchange" not in claims.list_mounted(pod["spec"])
        for pod in trainers:
            stack.kubectl("exec", "-n", *pod, "--", "touch", f"/tmp/{number}")

    for name in TRAININGS:
        reaches(name, "Succeeded")
        for number in range(1, ROUNDS + 1):
            status = record_of(name, number)["status"]
            attempts = [(one["state"], one["attempt"]) for one in status["participants"]]
            assert attempts == [("Accepted", 1)] * 2, status
            assert status["aggregation"]["attempt"] == 1, status
        assert list_digests(name) == list_digests("still")
    assert record_of("plain", 0)["status"]["output"]["reason"] == contract.OUTPUT_CHECKED
    shell.run("env", "-C", find_folder("models") / "plain", "sha256sum", "--check", "SHA256SUMS")

    start("pinned", released.trainer, a_script(), rounds=1, output={"claimName": "models"})
    reaches("pinned", "Succeeded")
    assert record_of("pinned", 0)["status"]["output"]["reason"] == contract.OUTPUT_CHECKED
    shell.run("env", "-C", find_folder("models") / "pinned", "sha256sum", "--check", "SHA256SUMS")
    wait_until("all are counted", lambda: read_consent()["status"]["sent"]["updates"] == ROUNDS)
    assert read_consent()["spec"] == given["spec"]
    assert stack.get("feds", SITE, "-n", NAMESPACE)["status"]["agent"] == contract.VERSION


PRIVATE_GATE = """    import os, time
    while rnd.number == 2 and not os.path.exists("/tmp/2"): time.sleep(0.2)
    rnd.submit("""


def test_a_private_training_keeps_its_consent_and_its_quorum(released):
    tag, name = f"localhost/fedtrain/released-trainer:{LATEST}", "private.south"
    with lock.alone("images", seconds=3600):  # a budget needs torch
        build_released(tag, released.source, "trainer")
    trainer, image = images.load(tag, by_digest=True), stack.load_controller()
    for namespace in (NAMESPACE, SITE):
        create_claim("scratch", namespace=namespace)

    def apply() -> None:
        north = {"name": "north", "scratch": {"claimName": "scratch"}}
        start(
            "private",
            trainer,
            PRIVATE_SCRIPT.replace("    rnd.submit(", PRIVATE_GATE),
            participants=[north, {"name": "south", "site": SITE}],
            exchange={"claimName": "fedtrain-sites"},
            privacy={"budget": {"epsilon": 8, "delta": 1e-4}},
            quorum={"deadline": "1h"},
        )

    def are_held() -> bool:
        if status_of("private").get("round") != 2:
            return False
        tasks = record_of("private", 2).get("status", {}).get("participants", [])
        return [one.get("state") for one in tasks] == ["Running"] * 2

    apply()
    allow(released, name, "--scratch=scratch")
    given = read_consent(name)["spec"]
    quorum = stack.get("fedt", "private", "-n", NAMESPACE)["spec"]["quorum"]
    wait_until("both participants are in round 2", are_held, pause=2)
    for namespace in (NAMESPACE, SITE):
        upgrade(namespace, stack.CHART, image, "--reset-then-reuse-values")
        wait_until("the old pods are gone", lambda at=namespace: list_images(at) == {image})
    apply()
    assert stack.get("fedt", "private", "-n", NAMESPACE)["spec"]["quorum"] == quorum
    for namespace, member in ((NAMESPACE, "north"), (SITE, "south")):
        job = f"job/private-train-2-{member}-1"
        stack.kubectl("exec", "-n", namespace, job, "--", "touch", "/tmp/2")

    assert reaches("private", "Succeeded", seconds=900)["progress"] == f"{ROUNDS}/{ROUNDS}"
    for number in range(1, ROUNDS + 1):
        tasks = record_of("private", number)["status"]["participants"]
        assert [(one["state"], one["attempt"]) for one in tasks] == [("Accepted", 1)] * 2, tasks
    assert read_consent(name)["spec"] == given
