"""The digits example gives models with the same bytes on the cluster, with new pods for each round,
and in processes on this machine.
"""

import json
import os
import pathlib
import subprocess
import sys
from collections.abc import Iterator

import pytest
import yaml

from devcluster import prometheus, stack
from devcluster.dashboard_queries import OPTIONAL
from generate import metrics as table
from tests.support.e2e import (
    NAMESPACE,
    PATIENCE,
    find_metrics,
    publish_script,
    reaches,
    record_of,
    start_reporting,
    wait_until,
)
from tests.support.tiers import for_release

pytestmark = pytest.mark.cluster

ROUNDS = 2


EXAMPLES = stack.EXAMPLE.parent


def a_short(example: str, image: str, pods: str) -> dict:
    """The digits example as a short training, which keeps the files of all rounds."""
    federation = yaml.safe_load((EXAMPLES / example / "federation.yaml").read_text())
    federation["metadata"] = {"name": "digits", "namespace": NAMESPACE}
    federation["spec"]["rounds"] = ROUNDS
    federation["spec"]["pods"] = pods
    federation["spec"]["parameters"] |= {"localEpochs": 1}
    federation["spec"]["trainer"]["image"] = image
    # These choose numpy's BLAS kernel, and kernels round differently, so pods need the host's.
    blas = [{"name": k, "value": v} for k, v in os.environ.items() if k.startswith("OPENBLAS_")]
    for participant in federation["spec"]["participants"]:
        participant.setdefault("trainer", {}).setdefault("env", []).extend(blas)
    federation["spec"]["keep"] = {"last": 100, "updates": 100}
    return federation


@pytest.fixture(scope="module", params=["00-first", "01-digits"])
def example(request: pytest.FixtureRequest) -> str:
    """The digits example in numpy; `make test-release` adds the example in torch, whose image has
    gigabytes.
    """
    return request.param


@pytest.fixture(scope="module")
def halfway(installed: str) -> Iterator[None]:
    """Start a training that stays at step 4 of 8, while the digits are trained."""
    start_reporting("halfway", installed, {"STEPS": 8, "HANG_AT": 4})
    yield
    stack.kubectl("delete", "fedt", "halfway", "-n", NAMESPACE)


@pytest.fixture(scope="module")
def begun(installed: str, example: str, halfway: None) -> None:
    """Start the training of the digits example on the cluster, in place of the other example's."""
    for name in ("federatedtraining/digits", "persistentvolumeclaim/digits-exchange"):
        options = ("--ignore-not-found", "--cascade=foreground", f"--namespace={NAMESPACE}")
        stack.kubectl("delete", name, *options, seconds=PATIENCE)
    if example == "01-digits":
        stack.apply(a_short(example, stack.load_images().digits, "PerRound"))
        return
    publish_script(example, (EXAMPLES / example / "train.py").read_text())
    federation = a_short(example, installed, "PerRound")
    federation["spec"]["trainer"] |= {
        "command": ["python", "/code/train.py"],
        "volumes": [{"name": "code", "mountPath": "/code", "configMap": {"name": example}}],
    }
    stack.apply(federation)


@pytest.fixture(scope="module")
def on_the_cluster(begun: None) -> dict:
    return reaches("digits", "Succeeded", seconds=600)


@pytest.fixture(scope="module")
def on_this_machine(begun: None, example: str, tmp_path_factory: pytest.TempPathFactory) -> dict:
    """Run the digits example on this machine, while the cluster trains it, too."""
    folder = tmp_path_factory.mktemp("digits")
    (folder / "train.py").write_text((EXAMPLES / example / "train.py").read_text())
    file = folder / "federation.yaml"
    file.write_text(yaml.safe_dump(a_short(example, "unused", "Resident")))
    command = [sys.executable, "-m", "fedoperator.cli.main", "run", file, "--out", folder / "out"]
    subprocess.run(command, check=True, timeout=600)
    return yaml.safe_load((folder / "out" / "status.yaml").read_text())


@for_release
def test_the_same_federation_gives_the_same_bytes(on_this_machine, on_the_cluster):
    assert on_the_cluster["globalModel"]["round"] == ROUNDS
    assert on_the_cluster["globalModel"]["digest"] == on_this_machine["globalModel"]["digest"]


@for_release
def test_status_records_events_metrics_and_receipts_tell_one_story(on_the_cluster, installed):
    folder = exchange_folder(on_the_cluster)
    events = stack.get("events", "-n", NAMESPACE)["items"]
    told = [e["message"] for e in events if e["reason"] == "RoundPublished"]
    for number in range(1, ROUNDS + 1):
        record = record_of("digits", number)
        status = record["status"]
        accepted = {p["name"]: p for p in status["participants"] if p["state"] == "Accepted"}
        total = sum(p["samples"] for p in accepted.values())
        assert set(accepted) == set(record["spec"]["invited"])
        for name, participant in accepted.items():
            attempt = folder / "updates" / name / str(number) / str(participant["attempt"])
            receipt = json.loads((attempt / "receipt.json").read_text())
            assert receipt["samples"] == participant["samples"]
            assert receipt["digest"] == participant["digest"]
            assert receipt["metrics"] == pytest.approx(participant.get("metrics", {}))
            assert participant["weight"] == pytest.approx(participant["samples"] / total)
        model = status["globalModel"]
        manifest = json.loads(
            (folder.parent / model["path"]).with_name("manifest.json").read_text()
        )
        assert manifest["digest"] == model["digest"]
        assert [a for a in told if model["digest"] in a and f"round {number} " in a]
    with prometheus.prometheus(find_metrics()) as metrics:
        query = 'fedtrain_training_round{training="digits"}'
        series = wait_until("metrics", lambda: metrics.query(query), seconds=30)
        assert series[0][1] == ROUNDS
        accuracy = metrics.query('fedtrain_global_metric{training="digits",metric="accuracy"}')
        assert accuracy[0][1] == pytest.approx(on_the_cluster["metrics"]["accuracy"])
        samples = metrics.query('fedtrain_participant_samples{training="digits"}')
        last = record_of("digits", ROUNDS)["status"]["participants"]
        assert {(s["participant"], v) for s, v in samples} >= {
            (p["name"], p["samples"]) for p in last
        }
        real_updates_are_measured(metrics, manifest["accepted"], folder)
        step = 'fedtrain_task_step{training="halfway"} / fedtrain_task_steps'
        assert 0 < wait_until("a running pod's progress", lambda: metrics.query(step))[0][1] <= 0.5
        parts = {"histogram": "_bucket"}
        wanted = {f"{name}{parts.get(kind, '')}" for name, kind, *_ in table.rows()}
        absent = wanted - metrics.names()
        assert {name for name in absent if not OPTIONAL.search(name)} <= ONLY_IN_TROUBLE


ONLY_IN_TROUBLE = {
    "fedtrain_operator_look_failures_total",
    "fedtrain_participant_quarantined_until_round",
    "fedtrain_participant_rounds_lost",
    "fedtrain_round_accelerator_seconds",
    "fedtrain_round_lost_participants",
    "fedtrain_round_started_timestamp_seconds",
}
"""Metrics that a finished run without errors and GPUs does not have;
tests/controller/test_prometheus.py tests them.
"""


def real_updates_are_measured(
    metrics: prometheus.Prometheus, accepted: list[dict], folder: pathlib.Path
) -> None:
    """Check the metrics of norms, cosines and the exchange's free space, which the aggregator
    measured.
    """
    for name in ("norm", "cosine"):
        found = metrics.query(f'fedtrain_participant_update_{name}{{training="digits"}}')
        by_name = {labels["participant"]: value for labels, value in found}
        for entry in accepted:
            assert by_name[entry["participant"]] == pytest.approx(entry[name], rel=6e-3)
        spread = metrics.query(f'fedtrain_aggregation_update_{name}{{training="digits"}}')
        by_word = {labels["of"]: value for labels, value in spread}
        assert by_word["most"] == pytest.approx(max(e[name] for e in accepted), rel=6e-3)
        assert by_word["least"] <= by_word["median"] <= by_word["most"]
    assert all(0 < entry["cosine"] <= 1 for entry in accepted), accepted
    volume = os.statvfs(folder)
    ((_, size),) = metrics.query('fedtrain_exchange_size_bytes{training="digits"}')
    ((_, free),) = metrics.query('fedtrain_exchange_free_bytes{training="digits"}')
    assert size == volume.f_blocks * volume.f_frsize
    assert 0 < free < size
    ((_, overhead),) = metrics.query('fedtrain_round_overhead_seconds{training="digits"}')
    phases = metrics.query('fedtrain_round_duration_seconds{training="digits"}')
    seconds = {labels["phase"]: value for labels, value in phases}
    assert 0 < overhead < seconds["Training"] + seconds["Aggregating"]


def exchange_folder(status: dict) -> pathlib.Path:
    """The folder of the exchange on the node, which is this machine."""
    claim = stack.get("persistentvolumeclaim", "digits-exchange", "-n", NAMESPACE)
    volume = stack.get("persistentvolume", claim["spec"]["volumeName"])["spec"]
    root = volume.get("hostPath", volume.get("local"))
    if root is None:
        pytest.skip("the cluster's volumes are not folders of this machine, so no file can be read")
    return pathlib.Path(root["path"]) / status["globalModel"]["path"].split("/")[0]


@for_release
def test_the_operator_is_small_and_idle_when_nothing_happens(on_the_cluster, installed):
    import time

    pod = stack.get("pods", "-n", NAMESPACE, "-l", "app.kubernetes.io/name=fedtrain")["items"][0]
    run = ("exec", pod["metadata"]["name"], "-n", NAMESPACE, "--", "python", "-c")
    read = "print(next(l for l in open('/proc/1/status') if l.startswith('VmRSS')).split()[1])"
    resident = int(stack.kubectl(*run, read)) / 1024
    before = versions()
    time.sleep(20)
    assert versions() == before
    assert resident < 150, f"{resident:.0f} MiB"


def versions() -> list[tuple[str, str]]:
    """Resource versions of all objects that the operator writes; each write changes a version."""
    kinds = "federatedtrainings,federatedrounds,jobs,services"
    found = stack.get(kinds, "-n", NAMESPACE)["items"]
    items = [one for one in found if not one["metadata"]["name"].startswith("halfway")]
    return [(i["metadata"]["name"], i["metadata"]["resourceVersion"]) for i in items]


def test_the_controllers_image_is_small(installed):
    assert stack.image_bytes() < 400e6, f"{stack.image_bytes() / 1e6:.0f} MB"


def test_the_controllers_image_says_what_it_is(installed):
    said = stack.labels()
    assert said["org.opencontainers.image.title"] == "fedtrain/controller"
    assert said["org.opencontainers.image.version"] == "dev"
