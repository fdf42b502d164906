"""The verdict pairs the shared model's answers with those of Alone, if a recipe counted them."""

from dataclasses import replace

import numpy as np
import pytest

from fedoperator.api.baseline_status import Baselines, ParticipantScores, ResultTotals
from fedoperator.report.text import baselines_table
from fedoperator.verdicts import gain
from fedoperator.verdicts.gain import Verdict
from fedoperator.verdicts.interval import compute_interval, compute_paired_interval
from fedoperator.verdicts.measured import Measured
from fedtrain.contract import GROUP_SIZE, ONLY_ALONE_RIGHT, ONLY_SHARED_RIGHT, Role, select_scores
from fedtrain.recipes.training.leads import Outcomes, compare_outcomes
from fedtrain.recipes.training.repeats import measure_groups
from tests.support.rounds.simulator import a_cluster
from tests.support.verdicts import scored, spec_with

TRIALS = 20_000


def paired(records: int, *, both: int, wins: int, losses: int) -> Measured:
    row = scored(records, together=both + wins, alone=both + losses)
    return replace(row, alone={**row.alone, ONLY_SHARED_RIGHT: wins, ONLY_ALONE_RIGHT: losses})


def unpair(row: Measured) -> Measured:
    return replace(row, alone=select_scores(row.alone))


def simulate(records: int, wins: float, losses: float) -> tuple[float, float]:
    """The share of trials that end in "gained", with the pairs and without them. `wins` and
    `losses` are a record's chances, and of the other records, four in five are right."""
    same = 1 - wins - losses
    chances = [0.8 * same, wins, losses, 0.2 * same]
    draws = np.random.default_rng(0).multinomial(records, chances, TRIALS)
    outcomes, repeats = np.unique(draws[:, :3], axis=0, return_counts=True)
    rows = [paired(records, both=b, wins=w, losses=lost) for b, w, lost in outcomes.tolist()]
    accuracy = gain.judge(rows[0]).criterion

    def find_share(rows: list[Measured]) -> float:
        verdicts = [gain.compare(row, accuracy, "alone").verdict for row in rows]
        return repeats[[one is Verdict.GAINED for one in verdicts]].sum() / TRIALS

    return find_share(rows), find_share([unpair(row) for row in rows])


@pytest.mark.parametrize("differing", [0.04, 0.2, 0.6])
@pytest.mark.parametrize("records", [20, 90, 300])
def test_equal_models_show_a_gain_in_about_one_of_forty_trials_or_fewer(records, differing):
    with_pairs, without = simulate(records, differing / 2, differing / 2)
    print(f"{records} records, {differing:.0%} differ: {with_pairs:.2%}, unpaired {without:.2%}")
    assert with_pairs <= 0.03


@pytest.mark.parametrize(
    ("records", "wins", "losses"), [(90, 0.09, 0.01), (90, 0.15, 0.03), (300, 0.08, 0.03)]
)
def test_pairs_find_more_true_gains(records, wins, losses):
    with_pairs, without = simulate(records, wins, losses)
    print(f"{records} records, {wins:.0%}-{losses:.0%}: {with_pairs:.0%}, unpaired {without:.0%}")
    assert with_pairs > without + 0.2


@pytest.mark.parametrize(
    ("wins", "losses", "verdict"),
    [
        (8, 0, Verdict.GAINED),
        (8, 1, Verdict.GAINED),
        (5, 0, Verdict.TOO_CLOSE),
        (0, 0, Verdict.TOO_CLOSE),
        (0, 8, Verdict.BETTER_ALONE),
    ],
)
def test_only_the_records_on_which_the_models_differ_decide(wins, losses, verdict):
    row = paired(90, both=60, wins=wins, losses=losses)
    assert gain.judge(row).verdict is verdict
    assert gain.judge(unpair(row)).verdict is Verdict.TOO_CLOSE


BOTH, NEITHER, WIN, LOSS = (1, 1), (0, 0), (1, 0), (0, 1)


def grouped(groups, *, is_paired: bool = True) -> Measured:
    """The figures of a recipe, if each record of `groups` says who got it right."""
    numbers = [number for number, group in enumerate(groups) for _ in group]
    shared, alone = np.concatenate(groups).T
    row = scored(len(numbers), together=int(shared.sum()), alone=int(alone.sum()))
    outcomes = Outcomes(shared.tolist()), Outcomes(alone.tolist())
    pairs = compare_outcomes(*outcomes, numbers, "alone") if is_paired else {}
    return replace(row, alone={**row.alone, **pairs, **measure_groups(numbers, outcomes[1])})


@pytest.mark.parametrize("is_paired", [True, False])
@pytest.mark.parametrize(("wins", "losses"), [(1, 0), (4, 0), (8, 0), (30, 2), (2, 30)])
def test_copies_of_every_text_change_no_verdict(wins, losses, is_paired):
    texts = [BOTH] * 30 + [NEITHER] * 9 + [WIN] * wins + [LOSS] * losses
    once, often = (grouped([[one] * n for one in texts], is_paired=is_paired) for n in (1, 12))
    assert gain.judge(often).verdict is gain.judge(once).verdict
    assert np.ptp(gain.judge(often).interval) >= np.ptp(gain.judge(once).interval)
    assert gain.judge(often).together == gain.judge(once).together


@pytest.mark.parametrize("is_paired", [True, False])
def test_one_repeated_text_decides_nothing(is_paired):
    found = gain.judge(grouped([[BOTH]] * 30 + [[WIN] * 12], is_paired=is_paired))
    assert (found.verdict, found.other, found.records) == (Verdict.TOO_CLOSE, 30 / 42, 42)


def test_all_together_count_the_groups_of_each_participant():
    north = grouped([[BOTH] * 5] * 10 + [[WIN] * 5] * 2, is_paired=False)
    south = grouped([[BOTH]] * 30 + [[NEITHER]] * 10, is_paired=False)
    size = 100**2 / (12 * 5**2 + 40)
    overall = gain.judge_all({"north": north, "south": south}, None).overall
    assert overall.interval == pytest.approx(compute_interval(0.9, size, 0.8, size))


def test_a_repeated_text_on_which_the_models_agree_hides_no_paired_gain():
    row = grouped([[BOTH]] * 80 + [[WIN]] * 8 + [[BOTH] * 500])
    assert gain.judge(row).verdict is Verdict.GAINED


@pytest.mark.parametrize("is_paired", [True, False])
@pytest.mark.parametrize("sizes", [[1] * 200 + [10] * 10, [5] * 60, [10] * 30])
def test_equal_models_rarely_differ_on_records_that_come_in_groups(sizes, is_paired):
    chance, outcomes = np.random.default_rng(0), [BOTH, NEITHER, WIN, LOSS]
    verdicts = []
    for drawn in chance.choice(4, (300, len(sizes)), p=[0.78, 0.1, 0.06, 0.06]):
        groups = [[outcomes[at]] * size for at, size in zip(drawn, sizes, strict=True)]
        verdicts.append(gain.judge(grouped(groups, is_paired=is_paired)).verdict)
    assert verdicts.count(Verdict.TOO_CLOSE) >= 0.95 * len(verdicts)


def test_the_interval_is_that_of_bonett_and_price():
    assert compute_paired_interval(1, 7, 21) == pytest.approx((-0.508, -0.013), abs=1e-3)
    assert compute_paired_interval(3, 0, 3)[1] == 1


@pytest.mark.parametrize(
    "change",
    [
        {"together": {"accuracy": 69 / 90}},
        {"together": {"accuracy": 68 / 180}, "records": {"together": 180, "alone": 90}},
        {"alone": {"accuracy": 60 / 90, ONLY_SHARED_RIGHT: 8}},
        {"alone": {"accuracy": 60 / 90, ONLY_SHARED_RIGHT: 0, ONLY_ALONE_RIGHT: -8}},
    ],
)
def test_counts_that_do_not_fit_the_scores_are_ignored(change):
    row = replace(paired(90, both=60, wins=8, losses=0), **change)
    assert gain.judge(row) == gain.judge(unpair(row))


def test_an_earlier_result_with_the_same_accuracy_does_not_get_the_last_models_pairs():
    last = paired(90, both=60, wins=8, losses=0)
    row = ParticipantScores(
        name="north",
        alone=last.alone,
        together=last.together,
        records=last.records,
        result=last.together,
        result_records=90,
    )
    baselines = Baselines(round=5, participants=[row], result=ResultTotals(round=3))
    for number, expected in ((5, last), (3, unpair(last))):
        measured = gain.list_measured(spec_with(), baselines.select_round(number))["north"]
        assert gain.judge(measured) == gain.judge(expected)


def test_the_counts_of_alone_do_not_pair_the_initial_model():
    row = paired(90, both=60, wins=8, losses=0)
    row = replace(row, initial={"accuracy": 60 / 90}, records={**row.records, "initial": 90})
    found = gain.compare(row, gain.judge(row).criterion, "initial")
    assert found.interval == compute_interval(68 / 90, 90, 60 / 90, 90)


def test_all_together_are_paired_only_if_everybody_is():
    rows = {str(n): paired(90, both=60 + n, wins=4, losses=1) for n in range(3)}
    assert gain.judge_all(rows, None).overall.interval == compute_paired_interval(12, 3, 270)
    mixed = gain.judge_all(rows | {"0": unpair(rows["0"])}, None).overall
    assert mixed.interval == pytest.approx(compute_interval(195 / 270, 270, 186 / 270, 270))


def test_a_test_set_that_everybody_has_counts_once():
    rows = dict.fromkeys("abc", paired(90, both=60, wins=4, losses=1))
    assert gain.judge_all(rows, None).overall.interval == compute_paired_interval(4, 1, 90)


@pytest.mark.parametrize("participants", [2, pytest.param(60, marks=pytest.mark.thorough)])
def test_the_counts_reach_the_verdict_but_no_table_or_mean(participants):
    row = paired(90, both=60, wins=8, losses=0)
    others = {f"a{number}": 0.5 for number in range(12)} | {GROUP_SIZE: 1.5}
    cluster = a_cluster(participants=participants, rounds=1, evaluation={"baselines": ["Alone"]})
    cluster.in_round(1)
    for role, metrics in ((Role.EVALUATE, row.together), (Role.ALONE, row.alone)):
        while not cluster.active_tasks(role):
            cluster.succeed_all()
        for key in cluster.active_tasks(role):
            cluster.succeed(key, samples=90, metrics={**others, **metrics})
        cluster.settle()
    training = cluster.training
    gains = baselines_table.judge(training)
    assert [one.verdict for one in gains.participants.values()] == [Verdict.GAINED] * participants
    assert ONLY_SHARED_RIGHT not in training.status.baselines.mean.alone
    assert ONLY_SHARED_RIGHT not in str(baselines_table.tabulate(training))
    assert {
        one.group_size
        for one in gain.list_measured(training.spec, training.status.baselines).values()
    } == {1.5}
    assert GROUP_SIZE not in training.status.metrics | training.status.baselines.mean.together
    assert GROUP_SIZE not in str(baselines_table.tabulate(training))
