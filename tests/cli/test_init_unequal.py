"""What `fedtrain init` writes so that a small participant gains too."""

import json
from pathlib import Path

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.cli import main
from fedoperator.client import manifest
from fedoperator.rounds.status.warnings import of_spec
from fedtrain.contract import BALANCED
from tests.support.init_command import _in_empty_folder, init, read_spec

__all__ = ["_in_empty_folder", "init"]  # fixtures

BUDGET = ["--url=https://fed.example.org", "--epsilon=3", "--one-record-per-person"]


def write_files(large, small, *, labeled=False):
    for name, count in {"large": large, "small": small}.items():
        answers = [("mild", "severe")[n % 2] if labeled else n for n in range(count)]
        rows = (
            {"prompt": f"What is case {n} of {name}?", "completion": answer}
            for n, answer in enumerate(answers)
        )
        Path(f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return "large.jsonl", "small.jsonl"


@pytest.mark.parametrize("large", [40, 400])
@pytest.mark.parametrize(("labeled", "rounds"), [(False, 10), (True, 20)])
def test_members_of_any_size_get_short_rounds(init, large, labeled, rounds):
    printed = init(*write_files(large, 40, labeled=labeled))
    spec = TrainingSpec.model_validate(read_spec())
    assert (spec.rounds, spec.recipe.epochs, spec.weighting) == (rounds, 0.2, BALANCED)
    assert (spec.recipe.learning_rate, spec.recipe.schedule, spec.fine_tune) == (None, None, None)
    assert of_spec.list_warnings(spec) == []
    assert "warning" not in printed


def test_pooled_files_train_like_their_federation(init):
    files = write_files(100, 40, labeled=True)
    init(*files, "--participants=1")
    spec = TrainingSpec.model_validate(read_spec())
    assert (spec.rounds, spec.recipe.epochs, spec.recipe.learning_rate) == (20, 0.2, None)


def test_random_shares_keep_few_rounds_at_a_constant_rate(init):
    init(write_files(110, 1, labeled=True)[0])
    spec = TrainingSpec.model_validate(read_spec())
    assert (spec.rounds, spec.recipe.epochs) == (4, 1)
    assert (spec.recipe.learning_rate, spec.recipe.schedule) == (0.001, None)


@pytest.mark.parametrize(
    ("large", "flags", "rounds", "epochs"),
    [
        (50, ["--rounds=30"], 30, 2),
        (50, ["--rounds=1"], 1, 1),
        (50, ["--epochs=1"], 5, 1),
        (50, ["--epochs=3", "--rounds=7"], 7, 3),
        (1990, [], 4, 0.4),  # a brief trial stays brief
        (1990, ["--epochs=2"], 10, 2),
    ],
)
def test_more_rounds_do_not_mean_more_epochs(init, large, flags, rounds, epochs):
    init(*write_files(large, 10), *flags)
    spec = TrainingSpec.model_validate(read_spec())
    assert spec.rounds == rounds
    assert spec.rounds * spec.recipe.epochs == pytest.approx(epochs, abs=0.02)


@pytest.mark.parametrize(
    "flags", [["--steps=2"], ["--epsilon=3", "--one-record-per-person", "--participants=3"]]
)
def test_equal_steps_and_a_budget_keep_their_weights(init, flags):
    init(*write_files(100, 10), *flags)
    assert TrainingSpec.model_validate(read_spec()).weighting == "Samples"


@pytest.mark.parametrize("sites", [["north", "south"], ["north", "south", "west"]])
@pytest.mark.parametrize(
    ("flags", "own", "rate"),
    [
        ([], "", 0.001),
        (["--model=Qwen/Qwen2.5-0.5B-Instruct"], "", 0.0006),
        ([], "    learningRate: 0.003\n", 0.003),
    ],
)
def test_a_later_budget_gets_the_private_rate_of_its_model(init, sites, flags, own, rate):
    init(*write_files(100, 10, labeled=True), *flags)
    file = Path("federation.yaml")
    file.write_text(file.read_text().replace("  recipe:\n", "  recipe:\n" + own))
    assert main.main(["site", "invite", *sites, *BUDGET, "--to=federation.yaml"]) == 0
    spec = TrainingSpec.model_validate(manifest.load_valid("federation.yaml").training["spec"])
    assert (spec.recipe.learning_rate, spec.recipe.schedule) == (rate, None)
    assert spec.weighting == "Samples"
