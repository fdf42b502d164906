"""Only a share of a known number of records can be tested, or pooled over participants."""

from dataclasses import replace

import pytest

from fedoperator.verdicts.measured import Measured, count_records, drop_ties, pool
from tests.support.verdicts import scored

MEAN = {"accuracy": 0.123, "loss": 2}
MEANS = Measured(initial=MEAN, alone=MEAN, together=MEAN)
NORTH = scored(100, initial=10, alone=20, together=30)
SOUTH = scored(300, initial=90, alone=180, together=270)


@pytest.mark.parametrize(
    ("samples", "records"),
    [(2, 2), (2**53 - 1, 2**53 - 1), (2**53, None), (2.5, None), (None, None)],
)
def test_a_number_of_records_is_an_integer_that_json_can_hold(samples, records):
    assert count_records(samples, "Samples", is_recipe=False) == records


@pytest.mark.parametrize(
    ("prefix", "accuracy", "is_kept"),
    [("eval_rewards/", 0, False), ("eval_rewards/", 0.5, True), ("other/", 0, True)],
)
def test_without_a_margin_only_dpos_accuracy_of_zero_is_a_tie(prefix, accuracy, is_kept):
    margin = {f"{prefix}margins": 0}
    metrics = margin | {f"{prefix}accuracies": accuracy}
    assert drop_ties(metrics) == (metrics if is_kept else margin)


@pytest.mark.parametrize(
    ("metrics", "size"),
    [
        ({"acc": 0}, 20),
        ({"acc": 1}, 20),
        ({"acc": -0.05}, None),
        ({"acc": 1.05}, None),
        ({"acc": 0.35 + 1e-7}, 20),
        ({"acc": 0.35 - 3e-7}, None),
        ({"acc": 0.35, "exact_match": 0.1}, 20),
        ({"acc": 0.35, "test_acc": 0.1}, None),
        ({"loss": 0.35}, None),
    ],
)
def test_a_share_amounts_to_whole_records_of_one_test_set(metrics, size):
    assert Measured(together=metrics, records={"together": 20}).find_size("together", "acc") == size


@pytest.mark.parametrize(
    ("rows", "accuracies"),
    [
        ([NORTH, SOUTH], [100 / 400, 200 / 400, 300 / 400]),
        ([NORTH, scored(300, alone=180, together=270)], [None, 200 / 400, 300 / 400]),
        ([NORTH, replace(SOUTH, initial=MEAN)], [None, 200 / 400, 300 / 400]),
        ([replace(NORTH, alone={}), replace(SOUTH, alone={})], [100 / 400, 0.123, 300 / 400]),
        ([NORTH, replace(SOUTH, alone=MEAN)], [0.123, 0.123, 0.123]),
        ([NORTH, replace(SOUTH, records={})], [0.123, 0.123, 0.123]),
    ],
)
def test_the_compared_accuracies_are_all_pooled_or_all_means(rows, accuracies):
    models = pool(rows, MEANS).models
    assert [model.get("accuracy") for model in models] == pytest.approx(accuracies)
    assert [model["loss"] for model in models] == [2, 2, 2]


@pytest.mark.parametrize(
    ("difference", "is_copy"),
    [
        ({}, True),
        ({"loss": 1.001}, True),
        ({"seconds": 9}, True),
        ({"loss": 1.01}, False),
        ({"accuracy": 0.31}, False),
    ],
)
def test_a_test_set_with_the_same_scores_is_a_copy_that_adds_no_evidence(difference, is_copy):
    north = replace(NORTH, together={"accuracy": 0.3, "loss": 1, "seconds": 5})
    west = replace(north, together=north.together | difference)
    pooled = pool([north, west, SOUTH], MEANS)
    expected = (500, 500**2 / (100 * 2**2 + 300)) if is_copy else (500, 500)
    assert (pooled.records["together"], pooled.find_size("together", "accuracy")) == expected


def test_only_a_test_set_that_everybody_has_is_counted_once():
    assert pool([NORTH, NORTH, NORTH], MEANS).records["together"] == NORTH.records["together"]
