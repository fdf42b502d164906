"""Every view shows each participant's fine-tuned scores beside its others."""

import re
from functools import partial
from types import SimpleNamespace

import pytest

from fedoperator.cli.model_download import StoredModel, locate_adapted
from fedoperator.common.errors import UsageError
from fedoperator.local import console
from fedoperator.report.answers import gain as gain_answer
from fedoperator.report.text import baselines_table
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster

SCORES = {"north": 0.9, "south": 0.6, "east": 0.75}
BOTH = {"baselines": ["Initial", "Alone"]}


def fine_tune(failing=(), **spec):
    cluster = a_cluster(rounds=2, retries=0, personalization={"fineTune": {}}, **spec)
    for _ in range(30):
        if cluster.settle().active_tasks(Role.PERSONALIZE):
            break
        cluster.succeed_all()
    for name, score in SCORES.items():
        task = cluster.task(name, Role.PERSONALIZE)
        if name in failing:
            cluster.fail(task, Failure.CONTRACT, "NoEvaluate")
        else:
            cluster.succeed(task, before={"accuracy": 0.2}, metrics={"accuracy": score}, samples=20)
    cluster.run_to_end()
    return cluster.training, [cluster.round(2)]


def read_accuracies(training, records):
    """`together` and `adapted`, by participant."""
    table = baselines_table.tabulate(training, records=records)
    assert table.headers[-2:] == ("shared", "fine-tuned")
    return {row[1]: row[-2:] for row in table.rows if row[0] == "accuracy"}


@pytest.mark.parametrize(
    "evaluation", [None, {}, BOTH, {"by": "north", "baselines": ["Initial"]}], ids=str
)
def test_both_tables_have_every_participant_whoever_evaluates(evaluation):
    training, records = fine_tune(evaluation=evaluation)
    found = read_accuracies(training, records)
    closing = [line.split() for line in console.format_closing(training, records)]
    for name, score in SCORES.items():
        assert found[name] == ("0.2", str(score))
        assert any(words[:1] == [name] and str(score) in words for words in closing)


@pytest.mark.parametrize("evaluation", [{}, BOTH], ids=str)
def test_the_mean_includes_the_fine_tuned_models(evaluation):
    found = read_accuracies(*fine_tune(evaluation=evaluation))
    assert found["(mean over participants)"] == ("0.2", "0.75")


@pytest.mark.parametrize(("evaluation", "mean"), [({}, "0.825"), (BOTH, "-")], ids=str)
def test_a_failure_is_explained_and_no_means_of_different_members_are_compared(evaluation, mean):
    training, records = fine_tune(["south"], evaluation=evaluation)
    found = read_accuracies(training, records)
    assert found["south"] == ("0.2", "-")
    assert found["(mean over participants)"][1] == mean
    closing = "\n".join(console.format_closing(training, records))
    assert "south has no result for fine-tuned: NoEvaluate" in closing


def test_the_check_of_memorization_is_not_taken_for_one_of_the_fine_tuned_models():
    recipe = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}}
    training, records = fine_tune(recipe=recipe, evaluation={"memorization": {}})
    assert "not checked for memorization" in "\n".join(console.format_closing(training, records))


def test_on_a_cluster_the_model_is_found_on_the_scratch_claim_or_its_absence_is_explained():
    training, (record,) = fine_tune(["south"])
    north, south, east = (one.to_dict() for one in training.spec.participants)
    members = [one | {"scratch": {"claimName": f"{one['name']}-own"}} for one in (north, south)]
    members += [east, {"name": "west", "site": "clinic"}]
    spec = training.spec.model_validate(training.spec.to_dict() | {"participants": members})
    source = SimpleNamespace(
        get_training=lambda: training.replace(spec=spec), get_round=lambda *_: record
    )
    assert locate_adapted(source, "north", None) == StoredModel(
        claim="north-own", root="digits-1a2b3c4d", folder="north/personal/2-1"
    )
    causes = {"south": "no fine-tuned model", "east": "no scratch claim", "west": "stays at clinic"}
    for name, cause in causes.items():
        with pytest.raises(UsageError, match=cause):
            locate_adapted(source, name, None)


@pytest.mark.parametrize("evaluation", [{}, {"baselines": ["Initial"]}, BOTH], ids=str)
def test_every_view_says_who_should_take_its_own_model_and_how(evaluation):
    training, records = fine_tune(["north"], evaluation=evaluation)
    for view in (
        console.format_summary,
        partial(console.format_summary, show_all=True),
        gain_answer.render,
    ):
        said = str(view(training, records))
        assert "east should take its fine-tuned model" in said
        assert re.search("south should take|For south, the two models are too close", said)
        assert "--adapted PARTICIPANT" in said
        assert "may have forgotten" in said
        assert "north should" not in said
