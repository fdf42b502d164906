"""Where NetworkPolicies are enforced, trainings finish, and their scripts reach nothing else."""

import contextlib
import socket

import pytest

from benchmarks.harness.certificates import a_certificate
from devcluster import cluster, prometheus, settings, stack
from devcluster.layout import Layout
from fedtrain.contract import PROGRESS_PORT
from tests.support import e2e
from tests.support.e2e_sites import fedtrain, install_site, is_asked
from tests.support.sites.tls_proxy import an_entrance

pytestmark = [pytest.mark.cluster, pytest.mark.release]

PROBE = """
import socket, time

def count_reached():
    reached = 0
    for address in {addresses}:
        with socket.socket() as client:
            client.settimeout(3)
            reached += client.connect_ex(address) == 0
    return reached

# kube-router leaves a new pod open until it learns the pod's address. A script that ended
# before that would show nothing about our policies.
for _ in range({tries}):
    if not count_reached():
        break
    time.sleep(1)
"""
PRINT_COUNT = "print(count_reached())"


def a_probing_script(addresses, tries=60):
    """A participant that reports how many of the addresses it can connect to."""
    script = e2e.a_script().replace('{"loss":', '{"reached": count_reached(), "loss":')
    return PROBE.format(addresses=addresses, tries=tries) + script


def count_reached(name):
    """What each participant has reached in the last round of a training."""
    record = e2e.record_of(name, e2e.reaches(name, "Succeeded")["round"])
    return [one["metrics"]["reached"] for one in record["status"]["participants"]]


@contextlib.contextmanager
def listening(image):
    """Yield the addresses of two listeners: a pod, and this process outside the cluster."""
    server = ("python", "-m", "http.server", "8000")
    stack.kubectl("run", "listener", f"--image={image}", "--", *server)
    stack.kubectl("wait", "pod/listener", "--for=condition=Ready", "--timeout=300s", seconds=310)
    pod = (stack.get("pod", "listener")["status"]["podIP"], 8000)
    # The kernel completes the connections, so nobody has to accept them.
    with socket.create_server((settings.settings().place.host_address, 0), backlog=4096) as outside:
        yield [pod, outside.getsockname()]


@pytest.fixture(scope="module")
def enforcing():
    with e2e.own_cluster(Layout(nodes=2, network_policies=True)) as created:
        yield created


@pytest.fixture(scope="module")
def listeners(enforcing):
    with listening(enforcing.image) as addresses:
        e2e.publish_script("probing", a_probing_script(addresses))
        e2e.publish_script("impatient", a_probing_script(addresses, tries=10))
        yield addresses


def start(enforcing, name, **spec):
    """Start a training whose participants are spread over both nodes."""
    spec = {"script": "probing", "rounds": 1, "quorum": {"minimum": 3}, **spec}
    training = e2e.a_federation(name, enforcing.image, **spec)
    for index, participant in enumerate(training["spec"]["participants"]):
        node = enforcing.nodes[index % 2]
        participant["trainer"] = {"nodeSelector": {"kubernetes.io/hostname": node}}
    stack.apply(training)


@pytest.mark.parametrize("sums", ["plain", "sealed"])
@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_a_training_finishes_and_reaches_no_listener(enforcing, listeners, pods, sums):
    name = f"{sums}-{pods.lower()}"
    start(enforcing, name, pods=pods, **(e2e.prepare_sealing(name) if sums == "sealed" else {}))
    assert count_reached(name) == [0, 0, 0]


def test_without_a_policy_the_same_script_reaches_both(enforcing, listeners):
    start(enforcing, "open", script="impatient", network={"policy": "None"})
    assert count_reached("open") == [2, 2, 2]


def test_only_the_operator_reaches_the_port_for_progress(enforcing, listeners):
    def count_from(client, name):
        """Whether a pod can connect to the port of north in a training."""
        (north,) = e2e.pods(name, "fedtrain.dev/role=train", "fedtrain.dev/participant=north")
        probe = PROBE.format(addresses=[(north["status"]["podIP"], PROGRESS_PORT)], tries=0)
        return int(stack.kubectl("exec", *client, "--", "python", "-c", probe + PRINT_COUNT))

    two = [{"name": "north"}, {"name": "south"}]
    for name, policy in (("polled", {}), ("exposed", {"policy": "None"})):
        env = {"STEPS": 9, "HANG_AT": 5}
        e2e.start_reporting(name, enforcing.image, env, participants=two, network=policy)
    with prometheus.prometheus(e2e.find_metrics()) as metrics:
        steps = 'fedtrain_task_step{training=~"polled|exposed"} > 0'
        e2e.wait_until("all four report", lambda: len(metrics.query(steps)) == 4, pause=1)
    south = e2e.running_pod("polled", "fedtrain.dev/role=train", "fedtrain.dev/participant=south")
    assert count_from(["deploy/fedtrain", "-n", e2e.NAMESPACE], "polled") == 1
    assert count_from([south, "-n", e2e.NAMESPACE], "polled") == 0
    assert count_from(["listener"], "polled") == 0
    assert count_from(["listener"], "exposed") == 1
    stack.kubectl("delete", "fedt", "polled", "exposed", "-n", e2e.NAMESPACE)


def read_network_check():
    return stack.get("fedc", "remote.north", "-n", e2e.NAMESPACE)["status"]["context"]["network"]


def test_a_training_at_a_site_finishes_and_reaches_no_listener(enforcing, tmp_path):
    values = "--set=gateway.host=fed.example.org,gateway.exchange.size=1Gi"
    e2e.helm("upgrade", str(stack.CHART), "--reset-then-reuse-values", "--wait", values)
    gateway = stack.get("service", "fedtrain-gateway", "-n", e2e.NAMESPACE)["spec"]["clusterIP"]
    coordinator, image = settings.settings().number, stack.load_script("05-sites")
    with cluster.temporary(Layout(network_policies=True)), listening(image) as addresses:
        here = settings.settings().place.host_address
        certificate, key = a_certificate(tmp_path, here)
        at_site = {"command": ["python", "-c", a_probing_script(addresses)]}
        training = e2e.a_federation(
            *("remote", image),
            rounds=1,
            trainer={"image": image, "command": ["python", "-c", a_probing_script([])]},
            participants=[{"name": "here"}, {"name": "north", "site": "north", "trainer": at_site}],
            quorum={"minimum": 2, "deadline": "1h"},
            exchange={"claimName": "fedtrain-sites"},
        )
        with an_entrance(here, certificate, key, (gateway, 80)) as url:
            add_site = install_site(url, certificate)
            with settings.select(coordinator):
                fedtrain(*add_site)
                stack.apply(training)
            e2e.create_claim("data")
            e2e.wait_until("the site is asked", is_asked, pause=2)
            e2e.wait_until("the agent's check", lambda: "time" in read_network_check(), pause=2)
            # The check's pod races kube-router too.
            assert read_network_check()["verdict"] in ("Enforced", "OpenAtStart")
            fedtrain("consent", "remote.north", "--data=data", typed="y\n")
            with settings.select(coordinator):
                assert count_reached("remote") == [0, 0]
        control = PROBE.format(addresses=addresses, tries=0) + PRINT_COUNT
        assert stack.kubectl("exec", "listener", "--", "python", "-c", control) == "2\n"
