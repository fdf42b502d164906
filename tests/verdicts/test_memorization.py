"""A check for memorization is shown with its limits, and with the riskiest participants first."""

import re
from dataclasses import replace

import pytest

from fedoperator.verdicts import membership_risk, memorization
from fedoperator.verdicts.result import ModelScores, find_scores
from fedtrain.contract import (
    MEMORIZATION_CAVEAT,
    MEMORIZATION_REMEDIES,
    Memorization,
    add_memorization,
)
from tests.support.reports import a_round, a_training, failed
from tests.support.verdicts import a_result, reported

CLEAN = Memorization(
    records=200, trained=200, repeated=0, unfit=0, auc=0.5, auc_low=0.4, auc_high=0.6
)
REPEATS = replace(CLEAN, repeated=7)
REVEALS = replace(CLEAN, auc=0.8, auc_low=0.7, auc_high=0.9)
TOTALS = replace(REPEATS, participants=4).to_metrics()
SUMMARY = "long passages counted in 7 of 200 sampled records at 4 participants, mean AUC 0.50"
CHECKED = {"metrics": TOTALS, "membershipRisk": {"participants": 0}}


def checked_round(checks):
    figures = [one.to_metrics() for one in checks]
    tasks = [reported(name, **one) for name, one in zip("abcdef", figures, strict=False)]
    return a_round(1, evaluation=[failed("g"), *tasks], metrics=add_memorization(figures))


def checked_in(*rounds, **status):
    return a_training(evaluations=[{"round": n} | CHECKED for n in rounds], **status)


@pytest.mark.parametrize(
    ("unfit", "truncated", "limit"),
    [
        (0, "", ""),
        (2, "", ", but unfit at 2"),
        (
            0,
            "abcd",
            "; adapterRank truncates the model at a, b, c and 1 more, "
            "and the whole one may repeat more",
        ),
    ],
)
def test_a_result_always_comes_with_its_limits(unfit, truncated, limit):
    metrics, text = (
        TOTALS | {"memorization_unfit": unfit},
        f"{SUMMARY}{limit}. {MEMORIZATION_CAVEAT}",
    )
    scores = ModelScores(round=1, **CHECKED).replace(metrics=metrics, truncated=[*truncated])
    assert memorization.describe_check(scores) == text
    assert " ".join(map(str.strip, memorization.format_check(scores))) == f"Memorization: {text}"


@pytest.mark.parametrize("metrics", [{"loss": 1}, {"memorization_records": 200}])
def test_incomplete_figures_are_no_result(metrics):
    scores = ModelScores(round=1, metrics=metrics)
    assert (memorization.describe_check(scores), memorization.format_check(scores)) == ("", [])


@pytest.mark.parametrize(("number", "count"), [(1, 1), (2, 0), (3, 4)])
def test_each_model_has_its_own_number_of_checks(number, count):
    training = checked_in(3, result=a_result(1, metrics=CLEAN.to_metrics()))
    assert memorization.count_checked(training, number) == count


@pytest.mark.parametrize(
    ("result", "shown"),
    [
        (None, [3, 4, 5, 6, 7]),
        (a_result(4, **CHECKED), [3, 5, 6, 7, 4]),
        (a_result(1, **CHECKED), [3, 4, 5, 6, 7, 1]),
        (a_result(1, metrics={"loss": 1}), [3, 4, 5, 6, 7]),
    ],
)
def test_the_last_five_checks_are_followed_by_that_of_the_result(result, shown):
    lines = memorization.describe_rounds(checked_in(2, 3, 4, 5, 6, 7, result=result))
    assert lines == [f"round {number}: {SUMMARY}" for number in shown]


@pytest.mark.parametrize(
    ("training", "first"),
    [
        (a_training(), []),
        (a_training(spec={"evaluation": {"memorization": {}}}), ["  no figures were reported"]),
        (checked_in(1), [f"  round 1: {SUMMARY}"]),
    ],
)
def test_the_section_appears_if_a_check_was_requested_or_made(training, first):
    lines = list(memorization.format_lines(training, ModelScores(round=1), []))
    assert lines[1:2] == first
    assert " ".join(lines[2:]) == (MEMORIZATION_CAVEAT if first else "")


@pytest.mark.parametrize(
    ("checks", "order", "needs_remedy"),
    [
        ([CLEAN, CLEAN], "ab", False),
        ([CLEAN, REPEATS], "ba", True),
        ([CLEAN, REVEALS], "ba", True),
        ([CLEAN, CLEAN, CLEAN, CLEAN, REVEALS, REPEATS], "feabc", True),
    ],
)
def test_the_five_riskiest_are_listed_and_any_risk_needs_a_remedy(checks, order, needs_remedy):
    training = checked_in(1)
    records = [checked_round(checks)]
    lines = list(memorization.format_lines(training, find_scores(training, 1, records), records))
    assert re.findall(r"^    (\w): ", "\n".join(lines), re.MULTILINE) == [*order]
    assert (MEMORIZATION_REMEDIES in " ".join(lines)) is needs_remedy
    assert any(re.match(r" {6}\w", line) for line in lines) == (REVEALS in checks), "it wraps"
    assert max(map(len, lines)) <= 100


@pytest.mark.parametrize(
    ("checks", "where"),
    [
        ([CLEAN, REPEATS], ""),
        ([CLEAN, replace(REVEALS, unfit=1)], ""),
        ([replace(CLEAN, records=4, auc=0.9, auc_high=1), REVEALS], "b (AUC 0.80)"),
        ([REVEALS, CLEAN, replace(REVEALS, auc=0.85)], "c (AUC 0.85) and 1 other"),
    ],
)
def test_the_risk_is_the_highest_auc_that_clearly_beats_chance(checks, where):
    risk = membership_risk.measure(checked_round(checks).status)
    assert membership_risk.describe(risk).rpartition(" at ")[2] == where


def test_a_mean_whose_parts_are_lost_is_no_all_clear():
    training = a_training(evaluations=[{"round": 1, "metrics": TOTALS}])
    record = checked_round([CLEAN, REVEALS])
    cut = record.replace(status=record.status.replace(evaluation=record.status.evaluation[:-1]))
    assert "b (AUC 0.80)" in memorization.describe_rounds(training, [record])[0]
    for records in ([], [cut]):
        assert "does not rule out a risk" in memorization.describe_rounds(training, records)[0]
