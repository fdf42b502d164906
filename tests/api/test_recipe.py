"""A recipe becomes a command, arguments and parameters."""

import json

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import immutability, validate
from fedoperator.local import validation
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedtrain.contract import is_whole_length
from tests.support.api import validation_parity
from tests.support.api.mistakes.base import participants
from tests.support.api.mistakes.recipes import DATA, with_recipe

FILES = {"files": ["train.*", "more/*"], "holdOut": 0.1, "columns": {"prompt": "diagnosis"}}
OWN = {"columns": {"text": "Befund = Text"}, "microBatchSize": 1}
FULL = {
    **with_recipe(data=FILES, systemPrompt="--be brief, for $5", steps=10, microBatchSize=4),
    **participants(DATA, DATA | {"recipe": OWN}),
    "adapters": {"rank": 8},
    "evaluation": {},
}


def test_data_settings_become_arguments(a_training):
    spec = TrainingSpec.model_validate(a_training(**FULL)["spec"])
    north, south = (spec.trainer_for(one) for one in spec.participants)
    assert north.command == south.command == ["torchrun", "-m", "fedtrain.recipes.sft"]
    shared = ["--files=train.*", "--files=more/*", "--hold-out=0.1"]
    system = "--system-prompt=--be brief, for $5"
    own = ["--column=prompt=diagnosis", system, "--micro-batch-size=4"]
    assert north.args == [*shared, *own, "--lora"]
    own = ["--column=text=Befund = Text", system, "--micro-batch-size=1"]
    assert south.args == [*shared, *own, "--lora"]


def test_own_columns_keep_the_shared_column_of_patients(a_training):
    data = {"files": ["a"], "holdOut": 0.1, "columns": {"text": "note", "patient": "id"}}
    owns = [{"text": "Befund"}, {"text": "Befund", "patient": "Nr"}]
    parties = participants(*(DATA | {"recipe": {"columns": own}} for own in owns))
    spec = TrainingSpec.model_validate(a_training(**with_recipe(data=data) | parties)["spec"])
    north, south = (spec.trainer_for(one).args for one in spec.participants)
    assert north[-2:] == ["--column=text=Befund", "--column=patient=id"]
    assert south[-2:] == ["--column=text=Befund", "--column=patient=Nr"]


def test_tuning_values_become_parameters_with_defaults(a_training):
    spec = TrainingSpec.model_validate(a_training(rounds=4, **with_recipe())["spec"])
    assert spec.script_parameters == {
        "rounds": 4,
        "epochs": 0.5,
        "batchSize": 8,
        "learningRate": 2e-5,
        "maxLength": 8192,
        "schedule": "Constant",
        "warmup": 0.0,
        "gradientCheckpointing": False,
        "packing": False,
        "fsdp": False,
    }
    lora = TrainingSpec.model_validate(a_training(**FULL)["spec"]).script_parameters
    assert (lora["steps"], lora["learningRate"]) == (10, 4e-4)
    assert not {"epochs", "microBatchSize", "systemPrompt"} & lora.keys()


PLAIN = {"files": ["a"], "columns": {"text": "note"}}
CHATS = participants(DATA, DATA | {"recipe": {"columns": {"messages": "chat"}}})


@pytest.mark.parametrize(
    ("fields", "length", "keeps_whole"),
    [
        (with_recipe(), 8192, True),
        (with_recipe(maxLength=8192), 8192, False),
        (with_recipe(data=PLAIN), 1024, False),
        (with_recipe(data={"files": ["a"], "templates": {"text": "{a}"}}), 1024, False),
        (with_recipe(data=PLAIN) | CHATS, 8192, True),
        (with_recipe(name="TextClassification", labels=["a", "b"]), 1024, False),
        (
            with_recipe(steps=1, data={"files": ["a"], "oneRecordPerPatient": True})
            | participants(*[DATA | {"scratch": {"claimName": "scratch"}}] * 2)
            | {"privacy": {"budget": {"epsilon": 8, "delta": 1e-5}}, "weight": {"by": "Uniform"}},
            1024,
            False,
        ),
    ],
)
def test_every_task_has_a_length_that_says_whether_it_was_chosen(
    a_training, fields, length, keeps_whole
):
    spec = TrainingSpec.model_validate(a_training(**fields)["spec"])
    for parameters in (spec.script_parameters, spec.fine_tune_parameters):
        sent = json.loads(json.dumps(parameters))
        assert (sent["maxLength"], is_whole_length(sent["maxLength"])) == (length, keeps_whole)
        stored = json.loads(json.dumps(RecipeSettings.select("SFT", [], sent).to_dict()))
        kept = RecipeSettings.model_validate(stored).parameters["maxLength"]
        assert (kept, is_whole_length(kept)) == (length, keeps_whole)


def test_a_duration_becomes_seconds_in_place_of_epochs(a_training):
    fields = with_recipe(duration="1h30s") | {"weight": {"by": "Tokens"}}
    parameters = TrainingSpec.model_validate(a_training(**fields)["spec"]).script_parameters
    assert parameters["seconds"] == 3630
    assert not {"epochs", "steps", "duration"} & parameters.keys()


@pytest.mark.parametrize("text", ["see $(HOME)", "$$x$$"])
def test_text_that_kubernetes_would_expand_is_refused(a_training, text):
    (problem,) = validate.check_training(None, a_training(**with_recipe(systemPrompt=text)))
    assert problem.field == "spec.recipe.systemPrompt"


def test_a_recipe_is_fixed_once_the_training_has_started(a_training):
    old, new = (a_training(**with_recipe(steps=steps))["spec"] for steps in (1, 2))
    found = immutability.find_forbidden_changes(*map(TrainingSpec.model_validate, (old, new)))
    assert [field for field, _ in found] == ["spec.recipe"]


def test_a_laptop_needs_no_trainer_beside_a_recipe(a_training):
    document = a_training(**FULL)
    del document["spec"]["trainer"]
    assert validation.validate_training(document, None).spec.recipe is not None


@pytest.mark.apiserver
async def test_the_api_server_accepts_a_recipe_in_place_of_a_command(a_training, transport):
    assert await validation_parity.new_one(transport, "default")(a_training(**FULL)) is None


@pytest.mark.parametrize(
    ("name", "given", "has_budget", "kept"),
    [
        ("SFT", [], True, ["--shorten-prompts"]),
        ("SFT", ["--shorten-prompts"], True, ["--shorten-prompts"]),
        ("SFT", [], False, []),
        ("TextClassification", [], True, []),
    ],
)
def test_a_prediction_shortens_prompts_as_a_budget_did(name, given, has_budget, kept):
    assert RecipeSettings.select(name, given, {}, has_budget=has_budget).arguments == kept
