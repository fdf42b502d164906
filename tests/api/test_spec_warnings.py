"""`validate` and `apply` warn of a fine-tuning or a strategy that is valid, but will disappoint."""

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.client.manifest import list_spec_warnings
from tests.support.rounds.simulator import a_cluster, a_training

RECIPE = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}, "epochs": 0.2}


def find(word, **spec):
    return [text for text in list_spec_warnings(a_training(**spec).spec) if word in text]


def test_it_names_those_whose_fine_tuned_model_would_end_with_its_pod():
    spec = a_training(personalization={"fineTune": {}}).spec.to_dict()
    spec["participants"][0]["scratch"] = {"claimName": "north"}
    (warning,) = list_spec_warnings(TrainingSpec.model_validate(spec))
    assert warning.startswith("south, east: ")
    assert not find("scratch")


@pytest.mark.parametrize(
    ("templates", "columns", "warns"),
    [
        ({"text": "{note} {Triage level}"}, {"label": "triage_level"}, True),
        ({"text": "{note} {visit}"}, {"label": "visit.triage"}, True),
        ({"text": "{visit.note}"}, {"label": "visit.triage"}, False),
        ({"text": "{note} {label}"}, {}, False),  # a plain text has no answer
        ({"prompt": "{note} {completion}"}, {}, True),
        ({"prompt": "{q} {a}", "completion": "It is {a}."}, {}, True),
        ({"prompt": "{q}", "completion": "{q}: {a}"}, {}, False),
    ],
)
def test_a_template_should_not_reveal_the_answer(templates, columns, warns):
    recipe = RECIPE | {"data": RECIPE["data"] | {"templates": templates, "columns": columns}}
    if "label" in columns:
        recipe |= {"name": "TextClassification", "labels": ["urgent", "routine"]}
    assert bool(find("copy", recipe=recipe)) == warns
    reasons = {event.reason for event in a_cluster(recipe=recipe).settle().events}
    assert ("AnswerRevealed" in reasons) == warns


def test_it_names_the_participant_whose_own_template_reveals_the_answer():
    spec = a_training(recipe=RECIPE).spec.to_dict()
    spec["participants"][1]["recipe"] = {"templates": {"prompt": "{note} {completion}"}}
    warnings = list_spec_warnings(TrainingSpec.model_validate(spec))
    assert [text.partition(":")[0] for text in warnings if "copy" in text] == ["south"]


@pytest.mark.parametrize("name", ["FedNova", "SCAFFOLD"])
def test_a_recipe_cannot_use_a_strategy_that_needs_sgd(name):
    assert find("Uniform", recipe=RECIPE, strategy={"name": name})
    assert not find("Uniform", strategy={"name": name})
    assert not find("Uniform", recipe=RECIPE, strategy={"name": "FedProx"})


@pytest.mark.parametrize(
    ("rounds", "length", "warns"),
    [
        (10, {"epochs": 2}, False),
        (11, {"epochs": 2}, True),
        (20, {}, True),
        (20, {"steps": 5}, False),
        (21, {"epochs": 2}, False),  # the trainer warns of these rounds
    ],
)
def test_the_fine_tuning_counts_towards_four_epochs(rounds, length, warns):
    tuning = {"fineTune": {"parameters": length}}
    spec = {"recipe": RECIPE, "rounds": rounds, "personalization": tuning}
    assert bool(find("recite", **spec)) == warns
    assert ("ManyEpochs" in {event.reason for event in a_cluster(**spec).settle().events}) == warns
