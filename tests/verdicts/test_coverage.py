"""Everybody who should have scored a model either counts, or is missing for a reason."""

import pytest

from fedoperator.api.score_status import Coverage
from fedoperator.verdicts import coverage
from tests.support.reports import a_round, a_training, failed
from tests.support.verdicts import reported, spec_with

OTHERS = [reported("north", 10, f1=0.5, loss=1), reported("south", 30, f1=0.5, loss=1)]
TOTALS = {"f1": 0.5, "loss": 1}


def measure(*tasks, totals=TOTALS, **spec):
    return coverage.measure(spec_with(**spec), a_round(2, evaluation=tasks, metrics=totals))


@pytest.mark.parametrize(
    ("task", "reasons"),
    [
        ({"name": "west", "state": "Late"}, {"west": "Late"}),
        ({"name": "west", "state": "Dropped"}, {"west": "Dropped"}),
        (failed("west"), {"west": "ScriptFailed"}),
        (reported("west", loss=1), {"west": "MetricMissing"}),
        (reported("west", loss=1) | {"notFinite": ["f1"]}, {"west": "NotFinite"}),
        (reported("west") | {"notFinite": ["loss"]}, {"west": "MetricMissing"}),
        # West has since replaced east.
        ({"name": "east", "state": "Dropped"}, {"west": "NotAsked"}),
        ({"name": "east", "state": "Late"}, {"east": "Late", "west": "NotAsked"}),
    ],
)
def test_an_evaluator_without_the_main_metric_is_missing(task, reasons):
    expected = Coverage(round=2, scored=2, records=40, missing=len(reasons), reasons=reasons)
    assert measure(*OTHERS, task) == expected


@pytest.mark.parametrize(
    ("spec", "missing"),
    [
        ({"result": "Best", "keep": {"metric": "loss"}}, 0),
        ({"result": "Last", "keep": {"metric": "loss"}}, 1),
        ({"result": "Best", "keep": {"metric": "unreported"}}, 1),
        ({"result": "Best", "stop": None}, 1),
    ],
)
def test_the_metric_that_chooses_the_result_counts_before_that_of_stop(spec, missing):
    spec = {"stop": {"metric": "f1", "target": 1}} | spec
    assert measure(*OTHERS, reported("west", loss=1), **spec).missing == missing


@pytest.mark.parametrize(("not_finite", "scored", "records"), [(None, 1, 10), (["loss"], 0, None)])
def test_scores_may_stay_private_but_must_be_finite(not_finite, scored, records):
    found = measure(reported("north", 10) | {"notFinite": not_finite}, totals={})
    assert (found.scored, found.records) == (scored, records)


@pytest.mark.parametrize(
    ("samples", "unit", "records"), [(2, "Samples", 42), (1, "Samples", None), (2, "Tokens", None)]
)
def test_the_records_are_known_only_if_everybody_has_counted_them(samples, unit, records):
    found = measure(*OTHERS, reported("west", samples, f1=0.5), weight={"by": unit})
    assert found == Coverage(round=2, scored=3, records=records)


@pytest.mark.parametrize(
    ("samples", "from_counts", "expected"),
    [
        ([1, 1], [], True),
        ([1, 1], ["f1"], True),
        ([1, 1], ["f1", "loss"], False),
        ([1, 2], [], False),
        ([2, 2], [], False),
        ([1], [], False),
    ],
)
def test_means_are_unweighted_if_several_evaluators_all_sent_one(samples, from_counts, expected):
    tasks = [*map(reported, ("north", "south"), samples, strict=False), failed("west")]
    metrics = TOTALS | {"memorization_auc": 0.5}
    record = a_round(2, evaluation=tasks, metrics=metrics, from_counts=from_counts)
    assert coverage.measure(spec_with(), record).unweighted is expected


@pytest.mark.parametrize(
    ("missing", "text"),
    [
        ({}, ""),
        (dict.fromkeys("cba", "Late"), "a (Late), b (Late), c (Late)"),
        (
            dict.fromkeys("dcba", "Late") | {"e": "NotFinite"},
            "a (Late), b (Late), e (NotFinite) and 2 more",
        ),
        pytest.param({"a": "x" * 81}, f"a ({'x' * 80})", id="a long reason"),
    ],
)
def test_three_are_named_and_a_score_that_is_not_finite_is_among_them(missing, text):
    found = Coverage(round=2, missing=len(missing), reasons=coverage.select_named(missing))
    assert coverage.name_missing(found) == text


@pytest.mark.parametrize(
    ("number", "reason", "names"),
    [
        (5, "Late", ["north"]),
        (5, "NotFinite", ["north", "south"]),
        (5, "MetricMissing", ["north", "south"]),
        (4, "Late", ["north", "south"]),
        (2, "Late", []),
    ],
)
def test_the_nearest_stored_round_says_who_evaluated_a_truncated_adapter(number, reason, names):
    fifth = Coverage(round=5, truncated=["north", "south"], reasons={"south": reason})
    training = a_training(coverage=[Coverage(round=1), fifth])
    assert coverage.find_truncated(training, number) == names


def test_older_versions_truncated_for_every_lower_rank():
    parties = [{"name": "north", "adapterRank": 4}, {"name": "south", "adapterRank": 8}]
    spec = {"participants": parties, "adapters": {"rank": 8}, "evaluation": {}}
    assert coverage.find_truncated(a_training(spec=spec), 1) == ["north"]
