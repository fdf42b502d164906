"""Tests errors that appear only while a training runs: the operator reports each in one clear
sentence, and no data is lost.
"""

import pytest

from devcluster import stack
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    a_script,
    publish_script,
    reaches,
    record_of,
    status_of,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

TROUBLES = """
import json, pathlib
if rnd.participant == "raises":
    raise ValueError("no luck")
if rnd.participant == "nan":
    model["w"][7] = np.nan
if rnd.participant == "lies":
    rnd.submit(samples=15)
    receipt = pathlib.Path("/fedtrain/updates/lies/1/1/receipt.json")
    told = json.loads(receipt.read_text())
    told["digest"] = "blake3:" + "0" * 64
    receipt.write_text(json.dumps(told))
    continue
""".strip().replace("\n", "\n    ")
"""The participants `raises`, `nan` and `lies` do what their names say; all other participants train
without errors.
"""


@pytest.fixture(scope="module")
def federations(installed: str) -> None:
    """Start all trainings at once, so that their waits overlap."""
    publish_script("troubles", a_script(TROUBLES))
    troubles = a_federation("troubles", installed, script="troubles", retries=0, rounds=1)
    names = ("north", "west", "raises", "nan", "lies")
    troubles["spec"]["participants"] = [{"name": name} for name in names]
    stack.apply(troubles)
    publish_script("forgets", a_script("if rnd.number == 2: continue"))
    stack.apply(a_federation("forgets", installed, script="forgets", retries=0, rounds=2))
    image = a_federation("no-image", "registry.fedtrain.local:5000/no/such:image")
    stack.apply(image)
    claim = a_federation("no-claim", installed, rounds=1)
    claim["spec"]["participants"][0]["data"] = {"claimName": "north-data"}
    stack.apply(claim)
    exchange = a_federation("no-exchange", installed, exchange={"claimName": "nowhere"})
    stack.apply(exchange)


def the_participant(name: str) -> dict:
    found = record_of("troubles", 1)["status"]["participants"]
    return next(p for p in found if p["name"] == name)


def test_a_script_that_raises_costs_its_participant_the_round(federations):
    status = reaches("troubles", "Succeeded")
    raises = the_participant("raises")
    assert (raises["state"], raises["reason"]) == ("Failed", "ScriptFailed")
    assert raises["message"].startswith("on node ")
    assert ": ValueError: no luck (train.py:" in raises["message"]
    assert status["globalModel"]["round"] == 1


def test_a_script_that_forgets_submit_fails_the_training_and_keeps_the_last_model(federations):
    status = reaches("forgets", "Failed")
    assert status["reason"] == "NoSubmit"
    assert "rnd.submit" in status["message"]
    assert status["globalModel"]["round"] == 1


def test_nan_in_an_update_costs_its_participant_the_round(federations):
    reaches("troubles", "Succeeded")
    nan = the_participant("nan")
    assert nan["state"] in ("Failed", "Rejected")
    assert nan["reason"] == "NotFinite"


def test_a_receipt_with_a_wrong_digest_costs_its_participant_the_round(federations):
    reaches("troubles", "Succeeded")
    lies = the_participant("lies")
    assert (lies["state"], lies["reason"]) == ("Rejected", "DigestMismatch")
    accepted = [p for p in record_of("troubles", 1)["status"]["participants"] if p.get("weight")]
    assert {p["name"] for p in accepted} == {"north", "west"}
    assert sum(p["weight"] for p in accepted) == pytest.approx(1)


def test_an_image_that_does_not_exist_blocks_with_its_name(federations):
    status = reaches("no-image", "Blocked", seconds=120)
    assert status["reason"] == "ImagePullFailed"
    assert "registry.fedtrain.local:5000/no/such:image" in status["message"]
    blocked = next(c for c in status["conditions"] if c["type"] == "Blocked")
    assert (blocked["status"], blocked["reason"]) == ("True", "ImagePullFailed")


def test_a_missing_claim_blocks_the_training_until_it_is_created(federations):
    status = reaches("no-claim", "Blocked", seconds=120)
    assert status["reason"] == "ClaimMissing"
    assert "'north-data'" in status["message"]
    stack.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "north-data", "namespace": NAMESPACE},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1Mi"}},
            },
        }
    )
    reaches("no-claim", "Succeeded")


def test_a_missing_exchange_blocks_with_its_name(federations):
    status = reaches("no-exchange", "Blocked", seconds=120)
    assert status["reason"] == "ClaimMissing"
    assert "'nowhere'" in status["message"]


def test_a_foreign_job_under_our_name_blocks_with_its_name(installed):
    container = {"name": "foreign", "image": installed, "command": ["sleep", "1"]}
    pod = {"restartPolicy": "Never", "containers": [container]}
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "taken-prepare-0-1", "namespace": NAMESPACE},
        "spec": {"suspend": True, "template": {"spec": pod}},
    }
    stack.apply(job)
    stack.apply(a_federation("taken", installed, rounds=1))
    status = reaches("taken", "Blocked", seconds=60)
    assert status["reason"] == "NameTaken"
    assert "taken-prepare-0-1" in status["message"]
    stack.kubectl("delete", "job", "taken-prepare-0-1", "-n", NAMESPACE)
    wait_until("it goes on", lambda: status_of("taken").get("phase") != "Blocked", seconds=120)
