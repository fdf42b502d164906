"""Tests that an API server stores the FederatedConsent of an owner of data, and refuses mistakes
with a sentence.
"""

import json
from typing import Any

import pydantic
import pytest

from fedoperator.api import API_VERSION
from fedoperator.api.consent import KIND, ConsentSpec

pytestmark = pytest.mark.apiserver

IMAGE = f"registry.example.com/digits@sha256:{'4' * 64}"
SPEC = {
    "allow": {
        "training": "4f0c1d2e-0000",
        "tensors": {"exclude": ["head.*"]},
        "image": IMAGE,
        "command": ["torchrun", "train.py"],
        "roles": ["Init", "Train", "Evaluate"],
        "parameters": ["lr", "localEpochs", "batch"],
        "most": {"nodes": 1, "resources": {"nvidia.com/gpu": "4", "memory": "64Gi", "cpu": 16}},
        "until": "2027-06-30T00:00:00Z",
    },
    "give": {
        "data": {"claimName": "ct-scans"},
        "scratch": {"claimName": "digits-scratch"},
        "env": {"DATA_SPLIT": "3"},
        "person": {"column": "mrn"},
        "trainer": {"nodeSelector": {"gpu": "h200"}},
    },
    "leaves": {"metrics": ["loss", "accuracy"]},
}


def a_consent(name: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": name}, "spec": spec}


def test_a_consent_is_stored_and_shown_in_a_table(kubectl) -> None:
    name = "digits.hospital-a"
    code, reply = kubectl("create", "--validate=strict", "-f", "-", document=a_consent(name, SPEC))
    assert code == 0, reply
    stored = kubectl.read("fedc", name)
    assert ConsentSpec.model_validate(stored["spec"]) == ConsentSpec.model_validate(SPEC)
    asked = {**SPEC["allow"], "until": None}
    status = {"status": {"state": "Allowed", "asked": asked, "sent": {"updates": 12}}}
    words = ("--subresource=status", "--type=merge", f"-p={json.dumps(status)}")
    assert kubectl("patch", "fedc", name, *words)[0] == 0
    header, row = kubectl("get", "fedc", name)[1].splitlines()
    columns = ["NAME", "IMAGE", "COMMAND", "GPUS", "STATE", "SENT", "NETWORK", "ACTIVITY"]
    assert header.split() == columns
    assert row.split() == [name, IMAGE, '["torchrun","train.py"]', "4", "Allowed", "12"]


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({"refuse": "4f0c1d2e-0000"}, "allow and refuse are mutually exclusive"),
        ({"give": {"env": {"FEDTRAIN_ROOT": "/"}}}, "reserved by fedtrain"),
        ({"give": {"person": {"oneRecordEach": False}}}, "either column or oneRecordEach"),
        ({"give": {"person": {"column": "a", "oneRecordEach": True}}}, "either column or"),
        ({"give": {"env": {"1st": "x"}}}, "name is invalid"),
        ({"give": {"trainer": {"command": ["sh"]}}}, 'unknown field "spec.give.trainer.command"'),
        ({"allow": {**SPEC["allow"], "image": "digits:latest"}}, "should match"),
    ],
)
def test_a_mistake_in_a_consent_is_refused(kubectl, change: dict[str, Any], sentence: str) -> None:
    wrong = a_consent("digits.bank-b", SPEC | change)
    code, reply = kubectl("create", "--validate=strict", "-f", "-", document=wrong)
    assert code == 1
    assert sentence in reply
    with pytest.raises(pydantic.ValidationError):
        ConsentSpec.model_validate(wrong["spec"])
