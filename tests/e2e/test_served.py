"""With ReadWriteOnce disks and enforced NetworkPolicies, two nodes give the same model as one."""

import json
from datetime import datetime

import pytest
import yaml

from devcluster import stack
from devcluster.layout import Layout
from fedoperator.resources import claims
from tests.support import e2e, readme
from tests.support.e2e import NAMESPACE

pytestmark = [pytest.mark.cluster, pytest.mark.release]

HOST, DISK = "kubernetes.io/hostname", "ReadWriteOnce"
SERVED = {"size": "1Gi"}
MODES = ("PerRound", "Resident")

SCRIPT = e2e.a_script().replace("(rnd.seed)", "([rnd.number, *rnd.participant.encode()])")
"""With secure aggregation, `rnd.seed` differs between trainings."""

GATE = """    import os, time
    print("at the gate of round", rnd.number)
    while rnd.number == 2 and not os.path.exists("/tmp/open"): time.sleep(0.2)
    rnd.submit("""


@pytest.fixture(scope="module")
def disks():
    with e2e.own_cluster(Layout(nodes=2, storage=("disk",), network_policies=True)) as created:
        e2e.publish_script("steady", SCRIPT)
        e2e.publish_script("gated", SCRIPT.replace("    rnd.submit(", GATE))
        yield created


def a_training(name, disks, script="steady", **spec):
    """A training that needs every update, and cannot hide a failure behind a retry."""
    usual = {"rounds": 2, "retries": 0, "quorum": {"minimum": 3}, "exchange": SERVED}
    return e2e.a_federation(name.lower(), disks.image, script=script, **usual | spec)


def place(training, nodes):
    """Put the participants on the nodes in turn."""
    for index, one in enumerate(training["spec"]["participants"]):
        one["trainer"] = {"nodeSelector": {HOST: nodes[index % len(nodes)]}}
    return training


def finish(name, rounds=2):
    """The last digest of a served training that has used both nodes, and has trained each round
    only once."""
    seen = {}

    def has_succeeded():
        seen.update(
            {pod["metadata"]["name"]: pod for pod in e2e.pods(name, "fedtrain.dev/participant")}
        )
        status = e2e.status_of(name)
        assert status.get("phase") != "Failed", status["message"]
        return status.get("phase") == "Succeeded"

    e2e.wait_until(f"the end of {name}", has_succeeded, seconds=1800, pause=1)
    assert e2e.status_of(name)["exchangeAccess"] == "Served"
    assert len({pod["spec"].get("nodeName") for pod in seen.values()} - {None}) == 2
    for pod in seen.values():
        assert not {f"{name}-exchange", "base"} & set(claims.list_mounted(pod["spec"]))
    records = [e2e.record_of(name, number)["status"] for number in range(1, rounds + 1)]
    for task in (task for record in records for task in record["participants"]):
        assert (task["state"], task.get("trainedIn", task["attempt"])) == ("Accepted", 1), task
    return records[-1]["globalModel"]["digest"]


def train_mounted(disks, name, **spec):
    training = a_training(name, disks, exchange={"size": "1Gi", "accessModes": [DISK]}, **spec)
    stack.apply(place(training, disks.nodes[:1]))
    status = e2e.reaches(name, "Succeeded")
    assert status["exchangeAccess"] == "Mounted"
    return status["globalModel"]["digest"]


def lose_hub_at_the_gate(name, members, evicted=0):
    """Let the members finish round 2 while no hub can run, delete `evicted` of their pods, and then
    allow the next hub."""

    def find_waiting():
        running = e2e.pods(name, "fedtrain.dev/role=train")
        names = [pod["metadata"]["name"] for pod in running if pod["status"]["phase"] == "Running"]
        logs = {pod: stack.kubectl("logs", "-n", NAMESPACE, pod) for pod in names}
        waiting = [pod for pod in names if "at the gate of round 2" in logs[pod]]
        return waiting if len(waiting) == members else None

    e2e.wait_until("round 2", lambda: e2e.status_of(name).get("round") == 2, seconds=1800, pause=1)
    waiting = e2e.wait_until("the gate", find_waiting, pause=2)
    hub = e2e.running_pod(name, "fedtrain.dev/role=prepare")
    node = stack.get("pod", hub, "-n", NAMESPACE)["spec"]["nodeName"]
    with e2e.tainted(node, "lost=true:NoSchedule"):
        stack.kubectl("delete", "pod", hub, "-n", NAMESPACE)
        for pod in waiting:
            stack.kubectl("exec", "-n", NAMESPACE, pod, "--", "touch", "/tmp/open")
        for pod in waiting:
            e2e.wait_until(
                "an upload that waits",
                lambda pod=pod: "cannot transfer" in stack.kubectl("logs", "-n", NAMESPACE, pod),
                pause=1,
            )
        for pod in waiting[:evicted]:
            stack.kubectl("delete", "pod", pod, "-n", NAMESPACE)


@pytest.fixture(scope="module")
def expected(disks):
    return train_mounted(disks, "one", pods="Resident")


@pytest.mark.parametrize("pods", MODES)
def test_participants_on_different_nodes_outlast_their_hub(disks, expected, pods):
    training = a_training(f"apart-{pods}", disks, script="gated", pods=pods)
    stack.apply(place(training, disks.nodes))
    lose_hub_at_the_gate(name := training["metadata"]["name"], members=3)
    assert finish(name) == expected


def test_the_next_pod_sends_the_update_of_a_deleted_one(disks, expected):
    training = a_training("deleted", disks, script="gated")
    for one in training["spec"]["participants"]:
        one["scratch"] = {"claimName": f"scratch-{one['name']}"}
        e2e.create_claim(one["scratch"]["claimName"], DISK)
    stack.apply(place(training, disks.nodes))
    lose_hub_at_the_gate("deleted", members=3, evicted=1)
    assert finish("deleted") == expected
    tasks = e2e.record_of("deleted", 2)["status"]["participants"]
    assert [(task["attempt"], task["trainedIn"]) for task in tasks if "deletions" in task] == [
        (2, 1)
    ]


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
