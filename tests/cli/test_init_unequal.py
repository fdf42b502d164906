"""What `fedtrain init` writes so that a small participant gains too."""

import json
from pathlib import Path

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.cli import main
from fedoperator.client import manifest
from tests.support.init_command import _in_empty_folder, init, read_spec

__all__ = ["_in_empty_folder", "init"]  # fixtures


def write_files(large, small):
    for name, count in {"large": large, "small": small}.items():
        rows = ({"prompt": f"What is case {n} of {name}?", "completion": n} for n in range(count))
        Path(f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return "large.jsonl", "small.jsonl"


def test_unequal_participants_get_the_measured_settings(init):
    printed = init(*write_files(400, 40))
    spec = TrainingSpec.model_validate(read_spec())
    assert (spec.rounds, spec.recipe.epochs, spec.weight.by) == (10, 0.2, "Uniform")
    assert spec.fine_tune.parameters == {"epochs": 2, "schedule": "Linear"}
    assert spec.recipe.learning_rate == 0.002
    assert manifest.list_spec_warnings(spec) == []
    assert "--adapted small" in printed


def test_similar_participants_do_not_pay_for_fine_tuning(init):
    init(*write_files(80, 40))
    assert read_spec()["weight"] == {"by": "Uniform"}
    assert "personalization" not in read_spec()
    assert read_spec()["recipe"]["learningRate"] == 0.001


@pytest.mark.parametrize(("large", "has_claims"), [(80, False), (400, True)])
def test_scratch_claims_that_are_not_needed_are_only_suggested(init, large, has_claims):
    init(*write_files(large, 40))
    assert {"scratch" in one for one in read_spec()["participants"]} == {has_claims}
    assert ("add scratch" in Path("federation.yaml").read_text()) != has_claims


@pytest.mark.parametrize(
    ("large", "flags", "shared", "own"),
    [
        (50, [], 2, 2),
        (50, ["--rounds=30"], 2, 2),
        (50, ["--rounds=2"], 2, 2),
        (50, ["--epochs=1"], 1, 1),
        (50, ["--epochs=3", "--rounds=7"], 3, 1),
        (50, ["--epochs=4"], 4, 0),
        (1990, [], 0.4, 0.4),  # a brief trial stays brief
    ],
)
def test_no_record_is_learned_more_than_four_times(init, large, flags, shared, own):
    init(*write_files(large, 10), *flags)
    spec = TrainingSpec.model_validate(read_spec())
    in_rounds = spec.rounds * spec.recipe.epochs
    afterwards = spec.fine_tune.parameters["epochs"] if spec.fine_tune else 0
    assert (in_rounds, afterwards) == pytest.approx((shared, own), abs=0.02)
    assert round(in_rounds + afterwards, 9) <= 4


@pytest.mark.parametrize(
    "flags", [["--steps=2"], ["--epsilon=3", "--one-record-per-person", "--participants=3"]]
)
def test_equal_steps_and_a_budget_keep_their_weights(init, flags):
    init(*write_files(100, 10), *flags)
    assert read_spec().keys().isdisjoint(["weight", "personalization"])


@pytest.mark.parametrize("sites", [["north", "south"], ["north", "south", "west"]])
def test_a_later_budget_takes_the_equal_weights_away(init, sites):
    init(*write_files(100, 10))
    flags = ["--url=https://fed.example.org", "--epsilon=3", "--one-record-per-person"]
    assert main.main(["site", "invite", *sites, *flags, "--to=federation.yaml"]) == 0
    assert "weight" not in manifest.load("federation.yaml").training["spec"]
    assert main.main(["validate", "federation.yaml"]) == 0
