"""Tests which manifests with shared noise are valid, and that they cannot be edited."""

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import immutability, validate
from tests.support.api import validation_parity
from tests.support.api.mistakes.shared_noise import (
    LOCAL_STEPS,
    PRIVACY,
    SHARED,
    a_document,
    with_recipe,
)

VALID = {
    "a script": SHARED | {"privacy": PRIVACY | {"sampleRate": 0.25}, "rounds": 60},
    "LoRA": with_recipe() | {"adapters": {"rank": 8}},
    "a frozen A": with_recipe() | {"adapters": {"rank": 8, "aggregation": "FrozenA"}},
    "steps for Alone": with_recipe(**LOCAL_STEPS) | {"evaluation": {"baselines": ["Alone"]}},
    "steps for fineTune": with_recipe(**LOCAL_STEPS) | {"personalization": {"fineTune": {}}},
    "a stored schedule": with_recipe(schedule="Constant"),
    "a stored schedule that fineTune replaces": with_recipe(schedule="Constant")
    | {"personalization": {"fineTune": {"parameters": {"schedule": "Linear"}}}},
    "a lower quorum": SHARED | {"strategy": {"name": "FedYogi"}, "quorum": {"minimum": 3}},
}


def parse_spec(spec):
    return TrainingSpec.model_validate(a_document(spec)["spec"])


@pytest.mark.parametrize("name", VALID)
def test_a_manifest_with_shared_noise_is_valid(name):
    assert validate.check_training(None, a_document(VALID[name])) == []


@pytest.mark.apiserver
async def test_the_api_server_accepts_the_same_manifests(transport):
    create = validation_parity.new_one(transport, "default")
    assert {name: await create(a_document(spec)) for name, spec in VALID.items()} == dict.fromkeys(
        VALID
    )


def test_a_setting_that_fine_tuning_replaces_needs_alone():
    spec = with_recipe(epochs=2, batchSize=16, learningRate=0.1)
    spec["personalization"] = {"fineTune": {"parameters": {"steps": 30, "learningRate": 0.01}}}
    found = validate.check_training(None, a_document(spec))
    assert [problem.field for problem in found] == [
        "spec.recipe.epochs",
        "spec.recipe.learningRate",
    ]
    spec["evaluation"] = {"baselines": ["Alone"]}
    assert validate.check_training(None, a_document(spec)) == []


def test_ditto_is_refused():
    document = a_document(SHARED | {"personalization": {"ditto": {"pull": 1}}})
    (problem,) = validate.check_training(None, document)
    assert str(problem).startswith("spec.personalization")


@pytest.mark.promise
@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"privacy": PRIVACY | {"sampleRate": 0.5}}, "spec.privacy"),
        ({"privacy": PRIVACY | {"noise": "Local"}}, "spec.privacy"),
        ({"rounds": 4}, "spec.rounds"),
    ],
)
def test_the_numbers_that_the_noise_depends_on_cannot_be_edited(change, field):
    found = immutability.find_forbidden_changes(parse_spec(SHARED), parse_spec(SHARED | change))
    assert [name for name, _ in found] == [field]
