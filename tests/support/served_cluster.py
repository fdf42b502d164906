"""Served trainings on a real cluster with two nodes, which wait at a gate in their second round."""

import contextlib

from devcluster import stack
from fedoperator.resources import claims
from tests.support import e2e
from tests.support.e2e import NAMESPACE

HOST, DISK = "kubernetes.io/hostname", "ReadWriteOnce"
SERVED = {"size": "1Gi"}

SCRIPT = e2e.a_script().replace("(rnd.seed)", "([rnd.number, *rnd.participant.encode()])")
"""With secure aggregation, `rnd.seed` differs between trainings."""

GATE = """    import os, time
    print("at the gate of round", rnd.number)
    while rnd.number == 2 and not os.path.exists("/tmp/open"): time.sleep(0.2)
    rnd.submit("""


def publish_scripts():
    e2e.publish_script("steady", SCRIPT)
    e2e.publish_script("gated", SCRIPT.replace("    rnd.submit(", GATE))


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


def wait_at_the_gate(name, members):
    """The members' pods, once all have trained round 2."""

    def find_waiting():
        running = e2e.pods(name, "fedtrain.dev/role=train")
        names = [pod["metadata"]["name"] for pod in running if pod["status"]["phase"] == "Running"]
        logs = {pod: stack.kubectl("logs", "-n", NAMESPACE, pod) for pod in names}
        waiting = [pod for pod in names if "at the gate of round 2" in logs[pod]]
        return waiting if len(waiting) == members else None

    e2e.wait_until("round 2", lambda: e2e.status_of(name).get("round") == 2, seconds=1800, pause=1)
    return e2e.wait_until("the gate", find_waiting, pause=2)


def open_gate(pods):
    for pod in pods:
        stack.kubectl("exec", "-n", NAMESPACE, pod, "--", "touch", "/tmp/open")


@contextlib.contextmanager
def without_hub(name, members):
    """Let the members finish round 2 while no hub can run, and give their pods."""
    waiting = wait_at_the_gate(name, members)
    hub = e2e.running_pod(name, "fedtrain.dev/role=prepare")
    node = stack.get("pod", hub, "-n", NAMESPACE)["spec"]["nodeName"]
    with e2e.tainted(node, "lost=true:NoSchedule"):
        stack.kubectl("delete", "pod", hub, "-n", NAMESPACE)
        open_gate(waiting)
        for pod in waiting:
            e2e.wait_until(
                "an upload that waits",
                lambda pod=pod: "cannot transfer" in stack.kubectl("logs", "-n", NAMESPACE, pod),
                pause=1,
            )
        yield waiting


def lose_hub_at_the_gate(name, members, evicted=0):
    with without_hub(name, members) as waiting:
        for pod in waiting[:evicted]:
            stack.kubectl("delete", "pod", pod, "-n", NAMESPACE)
