"""A page shows what sets a variant apart, but no value of `env`."""

import pytest

from fedoperator.cli import training_page
from fedoperator.client.training_reader import LocalSource
from fedoperator.report.html.forms import Live
from fedoperator.report.pages import page
from fedoperator.report.text.variant import Variant
from fedoperator.runtime import run_command
from fedoperator.runtime.run_directory import RunDir
from tests.support.reports import Page, a_training

TRAINER = {"env": [{"name": "TOKEN", "value": "hunter2"}]}
SPEC = {
    "trainer": {"image": "train", "command": ["train"], **TRAINER},
    "participants": [{"name": "north", "trainer": TRAINER}],
    "evaluation": {"evaluator": {"name": "judge", "trainer": TRAINER}},
    "parameters": {f"p{number:02}": number for number in range(13)} | {"note": "<b>a</b>"},
}


@pytest.mark.promise
@pytest.mark.parametrize(
    "path", ["trainer.env[TOKEN].value", "trainer.env", "participants[north]", "evaluation"]
)
def test_no_value_of_env_is_on_the_page(path):
    text = page.render(a_training(spec=SPEC), [], variant=Variant(overridden=[path]))
    assert f"{path}=" in text
    assert "TOKEN" in text
    assert "hunter2" not in text


@pytest.mark.promise
@pytest.mark.parametrize(
    ("spec", "setting", "live", "is_shown"),
    [
        ({}, "rounds=3", Live(root="/"), True),
        ({}, "rounds=3", None, False),
        ({}, "purpose=`a`", Live(root="/"), False),
        (SPEC, "trainer.env[TOKEN].value=hunter2", Live(root="/"), False),
    ],
)
def test_a_stopped_run_says_how_to_resume_it_without_a_secret(
    tmp_path, spec, setting, live, is_shown
):
    folder, training = RunDir(tmp_path), a_training(spec=spec, phase="Training")
    run_command.record(folder, ["mine.yaml", "--set", setting], [setting.partition("=")[0]])
    given = str(tmp_path)
    text, _ = training_page.render(LocalSource(folder, given), training, given, "", live)
    assert ("fedtrain run mine.yaml --set" in text) == is_shown
    assert (f"fedtrain run FILE --out {given}" in text) != is_shown
    assert "hunter2" not in text


def test_overrides_stay_text_and_no_parameter_is_left_out():
    variant = Variant(folder="<i>", overridden=["parameters.note", "stop"])
    words = Page(page.render(a_training(spec=SPEC), [], variant=variant)).words
    for part in ("digits in <i>", "parameters.note=<b>a</b>", "stop=null", "p12 12"):
        assert part in words


def test_the_settings_name_what_is_on_and_not_what_is_off():
    recipe = {"name": "TextClassification", "labels": ["a", "b"], "data": {"files": ["*.csv"]}}
    spec = {"recipe": recipe | {"freezeBase": True}, "selection": {"fraction": 0.5}}
    words = Page(page.render(a_training(spec=spec), [])).words
    settings = words.partition("Model and settings")[2].partition("The whole spec")[0]
    assert ["freezeBase" in settings, "0.5" in settings, "False" in settings] == [True, True, False]
