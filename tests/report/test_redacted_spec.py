"""A report gets passed on, so its copy of the spec has no secrets."""

import json

import pytest

from fedoperator.report.pages import page
from fedoperator.report.text.variant import redact
from tests.support.rounds.simulator import a_cluster, a_training


@pytest.mark.promise
def test_values_that_may_be_secrets_are_hidden_and_settings_stay():
    trainer = {
        "image": "trainer",
        "command": ["sh", "-c", "HF_TOKEN=leak python train.py --password leak"],
        "args": ["--api-key", "leak", "--token=leak", "--max-tokens", "77", "--rate=0.77"],
        "env": [{"name": "ANY", "value": "leak"}],
        "podAnnotations": {"example.org/any": "leak"},
    }
    parameters = {"api_key": "leak", "maxTokens": 77}
    shown = json.dumps(redact(a_training(trainer=trainer, parameters=parameters).spec))
    assert (shown.count("leak"), shown.count("77")) == (0, 3)


def test_a_parameter_that_is_named_like_a_trainers_field_is_shown():
    parameters = {"args": [1, 2], "hub": {"token": "leak"}}
    shown = redact(a_training(parameters=parameters).spec)["parameters"]
    assert shown == {"args": [1, 2], "hub": {"token": "(hidden)"}}


@pytest.mark.promise
def test_no_part_of_the_page_shows_a_secret():
    trainer = {"image": "trainer", "args": ["--token", "s3cret"]}
    trainer["env"] = [{"name": "ANY", "value": "s3cret"}]
    parameters = {"api_key": "s3cret", "hub": {"token": "s3cret"}, "rate": 0.77}
    cluster = a_cluster(2, trainer=trainer, parameters=parameters).in_round(2)
    html = page.render(cluster.training, list(cluster.rounds.values()))
    assert "rate 0.77" in html
    assert html.count("s3cret") == 0
