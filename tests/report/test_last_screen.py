"""A training ends with the table, one verdict, and the command that gives the model to use."""

import re
import shlex

import pytest
import yaml

from fedoperator.api import API_VERSION
from fedoperator.api.training import KIND
from fedoperator.api.validation import validate
from fedoperator.cli import main
from fedoperator.client.export_command import build_commands
from fedoperator.local import console
from fedoperator.report.answers import result as result_answer
from fedoperator.report.html.forms import Live
from fedoperator.report.pages import page
from fedoperator.report.text import result_text
from fedoperator.report.text.closing_advice import HAS_LOST, Commands, format_choice
from fedoperator.runtime.run_directory import RunDir
from fedoperator.verdicts.fine_tuned import OwnScores
from fedoperator.verdicts.gain import judge_all
from fedoperator.verdicts.result import find_result
from fedtrain.contract import Role
from tests.support.reports import Page
from tests.support.rounds.simulator import a_cluster, a_training

COMMANDS = Commands(source="out", out="model")
EXPORT = "fedtrain export out model"
PREDICT = 'echo "Your text" | fedtrain predict out -'
RECIPE = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}}
BOTH = {"baselines": ["Initial", "Alone"]}
INITIAL = {"baselines": ["Initial"]}
TUNED = {"personalization": {"fineTune": {}}}


def finish(shared, *, alone=0.5, tuned=None, metric="accuracy", records=100, **spec):
    """`shared` has each round's score from round 0 on, and `tuned` some fine-tuned models'."""
    if "recipe" in spec:
        spec |= {"trainer": {}, "model": {"base": {"hub": "a/model"}}, "parameters": {}}
        names = ("north", "south", "east")
        spec["participants"] = [{"name": name, "data": {"claimName": name}} for name in names]
    cluster = a_cluster(rounds=len(shared) - 1, **{"evaluation": BOTH} | spec).settle()
    while tasks := cluster.active_tasks():
        for task in tasks:
            report = {}
            if task.role is Role.EVALUATE:
                report = {"metrics": {metric: shared[task.round]}, "samples": records}
            elif task.role is Role.ALONE:
                report = {"metrics": {metric: alone}, "samples": records}
            elif task.role is Role.PERSONALIZE:
                after = (tuned or {}).get(task.participant, shared[-1])
                report = {"metrics": {metric: after}, "before": {metric: shared[-1]}}
                report["samples"] = records
            cluster.succeed(task, **report)
        cluster.settle()
    return cluster


def show(cluster):
    record = cluster.round(find_result(cluster.training).round)
    return console.format_result(cluster.training, None, record, commands=COMMANDS)


def test_it_ends_with_the_command_for_the_shared_model():
    said = show(finish([0.1, 0.9], recipe=RECIPE, **TUNED))
    title, export, _, predict = said.splitlines()[-4:]
    assert [title, export, predict] == ["Use the shared model:", f"  {EXPORT}", f"  {PREDICT}"]
    assert "fedtrain ui out\n" in said
    assert said.count("Verdict:") == 1
    assert "--adapted" not in said
    assert not re.search("TOGETHER|ADAPTED", said)


def test_a_fine_tuned_model_that_leads_is_offered_with_both_scores_and_a_warning():
    said = show(finish([0.1, 0.8], tuned={"south": 0.98, "east": 0.81}, recipe=RECIPE, **TUNED))
    clear, first, close, second, warning, _, shared = said.splitlines()[-9:-2]
    assert "south should take" in clear
    assert "too close to tell: accuracy 0.81 fine-tuned against 0.8 shared" in close
    assert [first, second] == [f"  {EXPORT}-{name} --adapted {name}" for name in ("south", "east")]
    assert "may have forgotten" in warning
    assert shared == f"  {EXPORT}"


@pytest.mark.parametrize(("shared", "alone"), [([0.9, 0.5], 0.2), ([0.1, 0.5], 0.9)])
def test_a_shared_model_that_lost_is_not_recommended(shared, alone):
    cluster = finish(shared, alone=alone, recipe=RECIPE)
    for said in (show(cluster), read_page(cluster)):
        assert HAS_LOST in said
        assert not re.search("fedtrain (export|predict)", said)


def test_a_shared_model_that_gets_nothing_right_is_not_recommended():
    said = show(finish([0.0, 0.0], alone=0.2, records=5, recipe=RECIPE))
    assert "too close to tell" in said
    assert HAS_LOST in said


def test_a_continued_training_is_not_told_to_add_the_baseline_alone():
    training = finish([0.1, 0.9], recipe=RECIPE, evaluation=INITIAL).training
    model = training.spec.model.replace(earlier="first")
    continued = training.replace(spec=training.spec.replace(model=model))
    first, second = (
        console.format_result(one, None, None, commands=COMMANDS) for one in (training, continued)
    )
    assert "add the baseline Alone" in first
    assert "These verdicts compare with INITIAL." in second
    assert ["add Alone" in page.render(one, []) for one in (training, continued)] == [True, False]


def test_an_untested_metric_stands_beside_the_command_and_does_not_withhold_it():
    alone, shared = {"accuracy": 1.0, "macro_f1": 1.0}, {"accuracy": 16 / 17, "macro_f1": 0.9}
    rows = {"north": OwnScores(alone=alone, together=shared, records={"alone": 17, "together": 17})}
    training = finish([0.1, 0.9]).training
    *_, objection, title, command = format_choice(training, rows, judge_all(rows, None), COMMANDS)
    assert "north, macro_f1 0.9 against 1 alone" in objection
    assert [title, command] == ["Use the shared model:", f"  {EXPORT}"]


def test_a_fine_tuned_model_that_went_with_its_pod_has_no_command():
    cluster = finish([0.1, 0.8], tuned={"south": 0.98}, **TUNED)
    on_cluster = Commands(source="digits", out="model", is_local=False)
    said = console.format_result(cluster.training, None, cluster.round(1), commands=on_cluster)
    assert "south has no scratch claim" in said
    assert "--adapted" not in said


def test_both_the_last_screen_and_the_live_page_say_how_to_pass_the_result_on():
    cluster = finish([0.1, 0.9])
    assert "fedtrain report out\n" in show(cluster)
    live = page.render(cluster.training, [], live=Live(root="/token/"), commands=COMMANDS)
    assert "fedtrain report out" in Page(live).words


def test_means_of_evaluators_without_samples_are_not_called_weighted():
    words = read_page(finish([0.1, 0.9], records=1))
    assert "Unweighted mean" in words
    assert "Means are weighted" not in words


def read_page(cluster):
    records = list(cluster.rounds.values())
    return Page(page.render(cluster.training, records, commands=COMMANDS)).words


def test_the_page_has_the_terminals_commands_and_no_other_round_in_its_headline():
    said = read_page(finish([0.1, 0.95, 0.9], records=10_000, recipe=RECIPE))
    assert "Result: round 2, the last model." in said
    for command in (EXPORT, PREDICT, f"{EXPORT}-round-1 --round 1"):
        assert command in said


def test_a_script_gets_only_the_export_because_predict_needs_a_recipe():
    assert show(finish([0.1, 0.9])).endswith(EXPORT)


def test_the_export_names_the_known_base_model_and_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    model = {"base": {"claimName": "bases"}}
    training = a_training(model=model, adapters={"rank": 4})
    for name in ("out", "my base", "digits-model"):
        (tmp_path / name).mkdir()
    for name in ("training.yaml", "status.yaml"):
        (tmp_path / "out" / name).touch()
    RunDir(tmp_path / "out").record_claimed_base(training, {"bases": tmp_path / "my base"})
    command = build_commands(training, "out", "").export()
    assert command == "fedtrain export out digits-model2 --merge"
    (tmp_path / "my base").rmdir()
    assert build_commands(training, "out", "").export() == f"{command} --base FOLDER"


@pytest.mark.parametrize("alone", [2.5, 1.5], ids=["gained", "better alone"])
def test_untested_verdicts_are_called_so_once(alone):
    assert show(finish([3, 2], alone=alone, metric="loss")).count("significance") == 1


@pytest.mark.parametrize("spec", [{}, {"stop": {"metric": "accuracy", "patience": 5}}], ids=str)
@pytest.mark.parametrize(("records", "is_named"), [(100, False), (10_000, True)])
def test_a_better_round_is_named_unless_its_lead_may_be_chance(spec, records, is_named):
    cluster = finish([0.1, 0.92, 0.9], records=records, **spec)
    training = cluster.training
    assert training.status.better_round.round == 1
    for said in (show(cluster), result_text.describe_with_warning(training, [], COMMANDS)):
        assert ("round 1 was better" in said) == is_named
    card = str(result_answer.render(training, find_result(training)))
    assert ("Best round" in card) == (is_named and bool(spec))


def test_a_lead_that_cannot_be_tested_is_named():
    assert "round 1 was better" in show(finish([3, 1.99, 2], metric="loss"))


def test_free_text_does_not_lead_with_its_exact_matches():
    training = finish([0.1, 0.9]).training
    scores = find_result(training).replace(metrics={"accuracy": 0.0, "chrf": 41.0, "loss": 2.0})
    assert re.fullmatch(
        "chrf 41 .*accuracy 0  loss 2 .*", result_text.format_scores(training, scores)
    )


def list_advised(said):
    settings = [yaml.safe_load(text) for text in re.findall(r"`(\w+: [^`]+)`", said)]
    if "add the baseline Alone" in said:
        settings.append({"evaluation": BOTH})
    return settings


def find_problems(spec):
    document = {"apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": "a"}, "spec": spec}
    return validate.check_training(None, document)


@pytest.mark.parametrize(
    ("spec", "advised"),
    [
        ({}, "personalization weight"),
        ({"recipe": RECIPE}, "personalization"),
        ({"recipe": RECIPE | {"steps": 8}}, "personalization weight"),
        (TUNED, "weight"),
        ({"strategy": {"name": "Median"}}, "personalization"),
        ({"stop": {"metric": "accuracy", "target": 0.99}}, "personalization weight"),
        (
            {"recipe": RECIPE | {"duration": "5m"}, "weight": {"by": "Tokens"}},
            "personalization",
        ),
        ({"evaluation": INITIAL}, "evaluation personalization weight"),
        ({"evaluation": INITIAL | {"by": "north"}}, "personalization weight"),
        ({"evaluation": INITIAL | {"evaluator": {"name": "audit"}}}, ""),
        ({"evaluation": INITIAL, "result": "Best", "keep": {"metric": "accuracy"}}, "weight"),
    ],
    ids=str,
)
def test_each_setting_that_a_summary_advises_is_valid(spec, advised):
    """The shared model falls behind every rival."""
    cluster = finish([0.9, 0.6, 0.2, 0.2, 0.2], alone=0.9, **spec)
    manifest = cluster.training.spec.to_dict()
    assert find_problems(manifest) == []
    settings = list_advised(show(cluster))
    assert sorted(field for one in settings for field in one) == advised.split()
    for setting in settings:
        ((field, value),) = setting.items()
        assert find_problems(manifest | {field: manifest.get(field, {}) | value}) == []


@pytest.mark.parametrize("view", ["describe {0}", "models list {0}", "diff {0} {0}"])
def test_the_command_for_a_better_round_can_be_pasted(view, tmp_path, monkeypatch, capsys):
    cluster, folder = finish([0.1, 0.92, 0.5], records=10_000), RunDir(tmp_path / "best run")
    with folder.lock():
        folder.write_training(cluster.training)
        folder.write_status(cluster.training.status)
    monkeypatch.chdir(tmp_path)
    assert main.main(shlex.split(view.format("'best run'"))) == 0
    command = "fedtrain export 'best run' digits-model-round-1 --round 1"
    assert f"to get it: {command}\n" in capsys.readouterr().out
