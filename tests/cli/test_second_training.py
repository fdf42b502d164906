"""`site invite --from` writes a manifest that `fedtrain run` accepts, whatever its protection."""

from pathlib import Path

import pytest

from fedoperator.cli import main
from fedoperator.client import manifest
from fedoperator.local import earlier_run, validation
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import RECIPES
from tests.support.init_command import _in_empty_folder, init
from tests.support.init_projects import finish, read_manifest
from tests.support.sites.invitations import a_project, invite

__all__ = ["_in_empty_folder", "init"]  # fixtures

URL = "--url=https://localhost:8443"
THREE = ("north", "south", "west", URL)
BUDGET = ("--epsilon=3", "--one-record-per-person")
PROTECTIONS = {
    "none": THREE,
    "local": ("north", "south", URL, *BUDGET),
    "shared": (*THREE, *BUDGET),
    "sealed": (*THREE, "--holders=south,west", "--norm-bound=2"),
}


def train_first(recipe, epsilon=None, settings=()):
    file = a_project(Path(), epsilon, recipe)
    finish(".", settings=settings)
    return file


def start(file):
    """The spec with which `fedtrain run` begins. Raises UsageError."""
    training = validation.validate_training(manifest.load(str(file)).training, None)
    return earlier_run.pin(training, RunDir(Path("second").resolve())).spec


@pytest.mark.parametrize("protection", PROTECTIONS)
@pytest.mark.parametrize("recipe", RECIPES)
def test_each_recipe_continues_with_each_protection_and_without_alone(recipe, protection):
    invite(file := train_first(recipe), *PROTECTIONS[protection], "--from=out")
    spec = start(file)
    assert spec.baselines == ["Initial"]
    assert spec.shares_noise == (protection == "shared")


@pytest.mark.parametrize("later", [BUDGET, PROTECTIONS["sealed"][-2:]])
def test_a_protection_that_comes_later_keeps_the_adapter_and_its_scale(later):
    invite(file := train_first("SFT"), *THREE, "--from=out")
    invite(file, *THREE, *later)
    spec = start(file)
    assert (spec.adapters.aggregation, spec.adapters.rank) == ("Factors", 8)
    assert (spec.recipe.lora_alpha, spec.recipe.lora_layers) == (8, None)


def test_both_commands_derive_the_same_training(init):
    file = train_first("SFT")
    init("tickets.jsonl", "--from=.", "--out=second")
    invite(file, *THREE, "--from=out")
    local, invited = read_manifest("second"), manifest.load(str(file)).training
    assert local["metadata"]["name"] == invited["metadata"]["name"] == "tickets-2"
    for part in ("rounds", "adapters", "evaluation", "keep"):
        assert local["spec"][part] == invited["spec"][part]


@pytest.mark.parametrize(
    ("epsilon", "settings", "cause"),
    [(None, ["adapters.rank=16"], "adapters.rank is 8, but was 16"), (3, [], "was a rehearsal")],
)
def test_nobody_is_invited_to_a_training_that_cannot_start(capsys, epsilon, settings, cause):
    before = (file := train_first("SFT", epsilon, settings)).read_text()
    assert main.main(["site", "invite", *THREE, "--from=out", f"--to={file}"]) == 1
    assert cause in capsys.readouterr().err
    assert file.read_text() == before


def test_a_new_tagger_gets_lora_with_local_noise_too():
    invite(file := a_project(Path(), None, "TokenClassification"), *PROTECTIONS["local"])
    spec = start(file)
    assert (spec.adapters.rank, spec.recipe.learning_rate) == (8, None)
