"""The main metric is the training's own, or else the one that says the most."""

import pytest

from fedoperator.verdicts import gain, main_metric
from fedoperator.verdicts.main_metric import Criterion
from fedoperator.verdicts.measured import Measured
from tests.support.verdicts import spec_with, stop_by


@pytest.mark.parametrize(
    ("goal", "own"),
    [
        (spec_with(**stop_by("loss"), keep={"metric": "f1"}), "loss (lower is better)"),
        (spec_with(keep={"metric": "f1"}), "f1 (higher is better)"),
        (Criterion("drift", less_is_better=True), "drift (lower is better)"),
        (spec_with(), None),
        (None, None),
    ],
)
def test_the_own_metric_is_that_of_stop_or_else_of_keep(goal, own):
    found = main_metric.find_own(goal)
    assert (found and found.describe()) == own


@pytest.mark.parametrize(
    ("name", "goal", "less_is_better"),
    [
        ("loss", None, True),
        ("f1", spec_with(**stop_by("loss")), False),
        ("drift", None, None),
        ("drift", spec_with(), None),
        ("drift", spec_with(**stop_by("drift")), False),
        ("drift", spec_with(evaluation={"lessIsBetter": ["drift"]}), True),
        ("loss", spec_with(evaluation={"lessIsBetter": ["drift"]}), None),
        ("loss", spec_with(**stop_by("loss", mode="Max")), False),
    ],
)
def test_a_doubtful_direction_counts_only_for_the_own_metric(name, goal, less_is_better):
    expected = None if less_is_better is None else Criterion(name, less_is_better)
    assert main_metric.find_criterion(name, goal) == expected


@pytest.mark.parametrize(
    "order",
    [
        "own recall loss mean_token_accuracy drift",
        "macro_f1 f1 auc chrf accuracy rougeL",
        "accuracy val_f1 val_accuracy bleu recall",
        "loss val_loss mae tool_call_accuracy",
    ],
)
def test_metrics_are_ranked_by_how_much_they_say(order):
    models = [{name: 0.5, "memorization_auc": 0.5} for name in sorted(order.split())]
    assert main_metric.rank(models, Criterion("own", less_is_better=True)) == order.split()


@pytest.mark.parametrize(
    ("name", "values", "is_weak"),
    [
        ("accuracy", [0, 0.099], True),
        ("accuracy", [0, 0.1], False),
        ("val/exact_match", [0.05], True),
        ("mean_token_accuracy", [0.9], True),
        ("token_f1", [0.05], False),
    ],
)
def test_an_accuracy_is_weak_if_it_counts_tokens_or_is_always_rare(name, values, is_weak):
    models = [{name: value} for value in values]
    assert main_metric.is_weak(name, [*models, {}]) is is_weak


@pytest.mark.parametrize(
    ("ranked", "shown"),
    [
        ("f1 auc val/Loss test_loss", "f1 val/Loss"),
        ("loss val_loss", "loss"),
        ("f1 glossary", "f1"),
        ("", ""),
    ],
)
def test_a_short_view_has_the_main_metric_and_the_first_loss(ranked, shown):
    assert main_metric.select_main_and_loss(ranked.split()) == shown.split()


@pytest.mark.parametrize("goal", [None, spec_with()])
@pytest.mark.parametrize(
    ("together", "alone", "metric"),
    [
        ({"loss": 0.5, "valid_json": 0.98}, {"loss": 1, "valid_json": 1}, "loss"),
        ({"macro_f1": 0.7, "field_f1": 0.79}, {"macro_f1": 0.5, "field_f1": 0.8}, "macro_f1"),
    ],
)
def test_the_names_of_json_scores_mean_nothing_special_for_a_script(together, alone, metric, goal):
    found = gain.judge(Measured(together=together, alone=alone), goal)
    assert (found.criterion.metric, found.verdict) == (metric, gain.Verdict.GAINED)


def test_a_recipes_json_scores_have_a_rank_and_a_direction():
    spec = spec_with(recipe={"name": "SFT", "data": {"files": ["a.jsonl"]}})
    order = ["field_f1", "chrf", "valid_json", "loss"]
    assert main_metric.rank([dict.fromkeys(order, 0.5)], spec) == order
    assert main_metric.find_criterion("valid_json", spec) == Criterion("valid_json", False)
