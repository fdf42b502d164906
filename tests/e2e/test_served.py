"""With ReadWriteOnce disks and enforced NetworkPolicies, two nodes give the same model as one."""

import contextlib
import json
import shutil
from datetime import datetime

import pytest
import yaml

from devcluster import cluster, shell, stack
from devcluster.layout import Layout
from tests.support import e2e, readme
from tests.support.e2e import NAMESPACE
from tests.support.served_cluster import (
    DISK,
    GATE,
    a_training,
    finish,
    lose_hub_at_the_gate,
    open_gate,
    place,
    publish_scripts,
    train_mounted,
    wait_at_the_gate,
    without_hub,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

MODES = ("PerRound", "Resident")


@pytest.fixture(scope="module")
def disks():
    with e2e.own_cluster(Layout(nodes=2, storage=("disk",), network_policies=True)) as created:
        publish_scripts()
        yield created


def find_operator():
    pods = stack.get("pods", "-n", NAMESPACE, "-l", "app.kubernetes.io/component=operator")["items"]
    return next(pod for pod in pods if "deletionTimestamp" not in pod["metadata"])


def start_with_a_lone_hub(disks, name):
    """Bring a training to the gate, with only its hub on one node. Return that and the members."""
    busy = find_operator()["spec"]["nodeName"]
    (node,) = set(disks.nodes) - {busy}
    with e2e.tainted(busy, "busy=true:NoSchedule"):
        stack.apply(place(a_training(name, disks, script="gated"), [busy]))
        e2e.running_pod(name, "fedtrain.dev/role=prepare")
    return node, wait_at_the_gate(name, members=3)


def wait_for_block(name, cause):
    def is_blocked():
        status = e2e.status_of(name)
        assert status.get("phase") not in ("Succeeded", "Failed"), status
        return status.get("phase") == "Blocked" and cause in status["message"] and status

    status = e2e.wait_until(f"{name} blocked by {cause!r}", is_blocked, seconds=300, pause=1)
    print(name, "was blocked:", status["reason"], status["message"])


def end_digest(name):
    return e2e.reaches(name, "Succeeded", seconds=300)["globalModel"]["digest"]


@pytest.fixture(scope="module")
def expected(disks):
    return train_mounted(disks, "one", pods="Resident")


@pytest.mark.parametrize("pods", MODES)
def test_participants_on_different_nodes_outlast_their_hub(disks, expected, pods):
    training = a_training(f"apart-{pods}", disks, script="gated", pods=pods)
    stack.apply(place(training, disks.nodes))
    lose_hub_at_the_gate(name := training["metadata"]["name"], members=3)
    assert finish(name) == expected


def test_the_operator_restarts_while_uploads_wait(disks, expected):
    stack.apply(place(a_training("restart", disks, script="gated"), disks.nodes))
    with without_hub("restart", members=3):
        e2e.kill(find_operator()["metadata"]["name"])
    assert finish("restart") == expected


def test_a_storage_quota_is_named_until_it_is_lifted(disks, expected):
    about = {"apiVersion": "v1", "kind": "ResourceQuota"}
    about["metadata"] = {"name": "disks", "namespace": NAMESPACE}
    stack.apply(about | {"spec": {"hard": {"requests.storage": "1Mi"}}})
    try:
        e2e.wait_until("the quota", lambda: stack.get("quota", "disks", "-n", NAMESPACE)["status"])
        stack.apply(place(a_training("quota", disks), disks.nodes))
        wait_for_block("quota", "exceeded quota")
    finally:
        stack.kubectl("delete", "quota", "disks", "-n", NAMESPACE)
    assert finish("quota") == expected


def test_a_full_ext4_volume_is_named_until_it_has_room(disks, expected, tmp_path):
    stack.apply(place(a_training("full", disks, script="gated"), disks.nodes))
    with contextlib.ExitStack() as mounted:
        with without_hub("full", members=3):
            folder, image = e2e.find_folder("full-exchange"), tmp_path / "disk"
            shell.run("mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-d", folder, image, "256M")
            owner = folder.stat()
            shell.run("mount", "-o", "loop", image, folder)
            mounted.callback(shell.run, "umount", "--lazy", folder)
            shutil.chown(folder, owner.st_uid, owner.st_gid)
            folder.chmod(owner.st_mode)
            filler = folder / "filler"
            shell.run("fallocate", "-l", str(shutil.disk_usage(folder).free), filler)
        wait_for_block("full", "no space is left")
        assert e2e.status_of("full")["reason"] == "ExchangeFull"
        filler.unlink()
        assert end_digest("full") == expected


def test_the_hubs_node_is_drained(disks, expected):
    """This cluster's disks are tied to their nodes, so the hub must wait for its own."""
    node, waiting = start_with_a_lone_hub(disks, "drained")
    with e2e.drained(node):
        open_gate(waiting)
        wait_for_block("drained", "drained-exchange")
    assert end_digest("drained") == expected


def test_the_hubs_node_stops_answering(disks, expected):
    """The taint evicts the hub at once, which Kubernetes would do after five minutes."""
    node, waiting = start_with_a_lone_hub(disks, "silent")
    cluster.stop_node(node)
    with e2e.tainted(node, "lost=true:NoExecute"):
        try:
            open_gate(waiting)
            wait_for_block("silent", "silent-exchange")
        finally:
            cluster.up()
    assert end_digest("silent") == expected


def test_with_secure_aggregation(disks):
    sealed = e2e.prepare_sealing("sealed-one", DISK)
    expected = train_mounted(disks, "sealed-one", pods="Resident", **sealed)
    for pods in MODES:
        name = f"sealed-{pods}".lower()
        training = a_training(name, disks, pods=pods, **e2e.prepare_sealing(name, DISK))
        stack.apply(place(training, disks.nodes))
        assert finish(name) == expected


def test_a_budget_is_charged_once_although_the_hub_and_a_pod_are_lost(disks):
    participants = [{"name": n, "scratch": {"claimName": f"ledger-{n}"}} for n in e2e.NAMES[:2]]
    for one in participants:
        e2e.create_claim(one["scratch"]["claimName"], DISK)
    script = e2e.PRIVATE_SCRIPT.replace("    rnd.submit(", GATE)
    training = a_training(
        "private",
        disks,
        participants=participants,
        trainer={"image": stack.load_recipes(), "command": ["python", "-c", script]},
        privacy={"budget": {"epsilon": 8, "delta": 1e-4}},
        quorum={"minimum": 2},
    )
    stack.apply(place(training, disks.nodes))
    lose_hub_at_the_gate("private", members=2, evicted=1)
    finish("private")
    for one in participants:
        ledger = e2e.find_folder(one["scratch"]["claimName"]) / "privacy/ledger.json"
        charges = [
            (line["round"], line["attempt"]) for line in json.loads(ledger.read_text())["lines"]
        ]
        assert charges == [(1, 1), (2, 1)]


def test_the_manifest_of_the_readme(disks, tmp_path):
    training = place(readme.shrink_manifest("1Gi"), disks.nodes)
    training["spec"]["trainer"]["image"] = stack.load_recipes()
    (file := tmp_path / "notes.yaml").write_text(yaml.safe_dump(training))
    e2e.create_claim("models", DISK)
    e2e.fedtrain("apply", file, *readme.write_inputs(tmp_path))
    finish("notes")

    merged = e2e.find_folder("models") / "notes"
    assert readme.measure_loss(merged) < readme.measure_loss(tmp_path / "base")
    published = e2e.record_of("notes", 1)["status"]["publishedAt"]
    for name in ("north", "south"):
        (copy,) = e2e.find_folder(f"{name}-scratch").glob(".copies/bases/*/model.safetensors")
        assert copy.stat().st_mtime < datetime.fromisoformat(published).timestamp(), "copied once"
