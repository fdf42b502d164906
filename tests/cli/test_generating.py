"""What the commands, the report and the card say about a training that generates answers."""

import pytest

from fedoperator.api.status import Result
from fedoperator.client import manifest
from fedoperator.local import console
from fedoperator.report.pages import settings
from fedoperator.rounds.model import card_facts
from fedoperator.runtime.run_directory import RunDir
from fedtrain.cards import model_card
from fedtrain.contract import Role, training_folder
from tests.support.rounds.simulator import a_cluster, a_spec, a_training

GENERATES = {"maxNewTokens": 16}


def with_recipe(recipe):
    return {
        "recipe": {"name": "SFT", "data": {"files": ["a"], "testFiles": ["b"]}, **recipe},
        "model": {"base": {"hub": "org/model"}},
        "trainer": {"image": "recipes"},
        "adapters": {"aggregation": "Product", "rank": 8},
        "participants": [{"name": "north", "data": {"claimName": "a"}}],
    }


def stop_at(metric, target):
    return {"evaluation": {}, "stop": {"metric": metric, "target": target}}


@pytest.mark.parametrize(
    ("recipe", "fields", "named"),
    [
        ({}, stop_at("chrf", 30), "recipe.maxNewTokens"),
        ({}, stop_at("loss", 3), None),
        (GENERATES, stop_at("chrf", 30), None),
        (GENERATES, stop_at("rougeL", 30), "spec.stop.target"),
        (GENERATES, stop_at("rougel", 0.3), "rougeL"),
    ],
)
def test_settings_that_cannot_take_effect_are_named(recipe, fields, named):
    document = {"metadata": {"name": "a"}, "spec": a_spec(**with_recipe(recipe) | fields)}
    warnings = manifest.find_warnings(document, [])
    assert [named in text for text in warnings] == ([True] if named else [])


def test_the_report_and_the_card_show_the_settings():
    training = a_training(**with_recipe(GENERATES | {"shortenPrompts": True, "loraLayers": 2}))
    origin, model = card_facts.collect(training, 1), {"round": 1, "digest": "a"}
    card = model_card.render_card(model, origin, (None, None), is_adapter=True)
    for text in (card, settings._describe_settings(training)):
        assert "loraLayers 2; maxNewTokens 16; shortenPrompts True" in text


def test_the_card_of_a_trained_language_model_says_that_it_may_follow_no_other_instructions():
    def has_note(number, *, generates):
        model = {"round": number, "digest": "a"}
        card = model_card.render_card(
            model, None, (None, None), is_adapter=True, generates=generates
        )
        return "other instructions" in card

    assert has_note(1, generates=True)
    assert not has_note(0, generates=True)
    assert not has_note(1, generates=False)


def test_the_initial_adapter_is_kept_without_the_baseline_alone():
    spec = with_recipe(GENERATES) | {"evaluation": {"baselines": ["Initial"]}, "rounds": 4}
    cluster = a_cluster(**spec).in_round(4)
    kept = [one.task.keep for key, one in cluster.workloads.items() if key.role is Role.AGGREGATE]
    assert ["global/0/1" in folders for folders in kept] == [True] * 3


def test_a_run_names_the_sample_answers_that_exist(tmp_path):
    training, run = a_training(**with_recipe(GENERATES)), RunDir(tmp_path)
    assert console.format_answers(training, run) == []
    folder = run.scratch("north") / training_folder(training.name, training.uid) / "north/answers"
    folder.mkdir(parents=True)
    line, command = console.format_answers(training, run)
    assert line == f"sample answers: {folder}"
    assert command.endswith(f"fedtrain site answers --out {tmp_path}")

    model = {"round": 1, "path": "a/global/1/1/model.safetensors", "digest": f"blake3:{'a' * 64}"}
    result = Result.model_validate({"round": 1, "model": model})
    training = training.replace(status=training.status.replace(result=result, evaluated_round=2))
    line, _ = console.format_answers(training, run)
    assert "of round 2, not of the result" in line
