"""A better total hides no participant that is worse off, and the verdict says what may help."""

import pytest

from fedoperator.report.text import baselines_table
from fedoperator.rounds.model import card_facts
from fedoperator.rounds.scores import baselines
from fedoperator.verdicts import caveats, gain, gain_text, result
from fedoperator.verdicts.interval import compute_interval
from tests.support.reports import a_round, a_training
from tests.support.verdicts import losses, reported, spec_with

RECORDS = {"north": 2000, "south": 20}
UNIFORM = {"weight": {"by": "Uniform"}}
TUNED = {"personalization": {"fineTune": {}}}
TIMED = {"name": "SFT", "data": {"files": ["a.jsonl"], "holdOut": 0.1}, "duration": "5m"}


def evaluate(metric, initial, together, alone=(), **spec):
    """A training after round 2. Each pair has the scores of north and south."""

    def list_tasks(values):
        pairs = zip(RECORDS, values, strict=False)
        return [reported(name, RECORDS[name], **{metric: value}) for name, value in pairs]

    spec["evaluation"] = {"baselines": ["Initial", "Alone"] if alone else ["Initial"]}
    rounds = {
        0: a_round(0, evaluation=list_tasks(initial)),
        2: a_round(2, evaluation=list_tasks(together), alone=list_tasks(alone)),
    }
    found = baselines.compare(a_training(*RECORDS, spec=spec), rounds, None)
    return a_training(*RECORDS, spec=spec, baselines=found.to_dict())


@pytest.mark.parametrize("spec", [{}, UNIFORM])
@pytest.mark.parametrize(
    ("scores", "ending"),
    [
        (("loss", (3, 3), (2, 3.5)), "south (significance not tested)"),
        (("loss", (3, 3), (2, 3)), None),
        (("accuracy", (0.5, 0.9), (0.6, 0.2)), "south"),
        (("accuracy", (0.5, 0.9), (0.6, 0.75)), None),
    ],
)
def test_a_single_loser_is_a_caveat_unless_a_test_puts_it_down_to_chance(scores, ending, spec):
    found = result.find_scores(evaluate(*scores, **spec), 2)
    expected = [f"worse than the initial model for {ending}"] if ending else []
    assert caveats.list_caveats(found) == expected
    counts = caveats.count_caveats(found, is_recipe=False)
    assert (counts["worse_than_initial"], counts["worse_for_evaluators"]) == (0, len(expected))


@pytest.mark.promise
def test_a_card_has_neither_the_name_nor_the_score_of_a_loser():
    facts = card_facts.collect(evaluate("accuracy", (0.5, 0.9), (0.6, 0.2)), 2)
    assert facts.verdict == [["Caveat", "worse than the initial model for 1 participant"]]


def test_equal_weights_change_neither_a_total_accuracy_nor_its_interval():
    training = evaluate("accuracy", (0.1, 0.1), (0.7, 1), (0.75, 0.2), **UNIFORM)
    assert training.status.baselines.mean.together == {"accuracy": 0.85}
    overall = baselines_table.judge(training).overall
    assert (overall.verdict, overall.is_equal_mean) == (gain.Verdict.BETTER_ALONE, False)
    assert overall.interval == pytest.approx(compute_interval(1420 / 2020, 2020, 1504 / 2020, 2020))


@pytest.mark.parametrize(("spec", "total"), [(UNIFORM, 1.5), ({}, 4020 / 2020)])
def test_a_total_loss_says_when_participants_count_equally(spec, total):
    overall = baselines_table.judge(evaluate("loss", (4, 4), (2, 1), (1.9, 3), **spec)).overall
    assert (overall.together, overall.interval) == (pytest.approx(total), None)
    assert ("equally" in gain_text.describe(overall)) == bool(spec)


@pytest.mark.parametrize("rival", ["initial", "alone"])
@pytest.mark.parametrize(
    ("spec", "named"),
    [
        ({}, ["Uniform", "fineTune"]),
        (UNIFORM, ["fineTune"]),
        (TUNED, ["Uniform"]),
        (UNIFORM | TUNED, []),
        ({"result": "Best", "keep": {"metric": "loss"}}, ["Uniform"]),
        ({"strategy": {"name": "Median"}}, ["fineTune"]),
        ({"strategy": {"name": "GeometricMedian"}}, ["Uniform", "fineTune"]),
        ({"recipe": TIMED, "weight": {"by": "Tokens"}}, ["fineTune"]),
        ({"privacy": {"budget": {"epsilon": 8, "delta": 1e-5}}}, ["fineTune"]),
        ({"participants": [{"name": "south"}]}, []),
    ],
)
def test_a_loser_gets_the_remedies_that_are_unused_and_can_apply(spec, named, rival):
    for together, expected in (2, named), (0.5, []):
        rows = {"south": losses(together=together, **{rival: 1})}
        notes = " ".join(gain_text.list_notes(gain.judge_all(rows, spec_with(**spec)), 5))
        assert [word for word in ("Uniform", "fineTune") if word in notes] == expected
