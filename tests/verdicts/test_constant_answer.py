"""A classifier has gained only if it clearly beats always answering the most common label."""

import random
from dataclasses import replace

import pytest

from fedoperator.verdicts import constant_answer, gain, gain_text
from fedoperator.verdicts.constant_answer import Tally
from fedoperator.verdicts.gain import Verdict
from fedtrain.contract import LabelCounts
from tests.support.verdicts import scored

GUESSER = [(1520, 1600), (20, 400)]


def tally(pairs):
    return {str(label): Tally(*pair) for label, pair in enumerate(pairs)}


def classify(pairs, **rivals):
    right, records = map(sum, zip(*pairs, strict=True))
    return replace(scored(records, together=right, **rivals), tallies=tally(pairs))


@pytest.mark.parametrize(
    ("pairs", "share", "beats"),
    [
        (GUESSER, 0.8, (False, False)),
        ([(800, 800), (0, 200), (0, 0)], 0.8, (False, False)),
        ([(799, 800), (2, 200)], 0.8, (False, False)),
        ([(50, 50)], 1, (False, False)),
        ([(950, 980), (16, 20)], 0.98, (False, True)),
        ([(780, 800), (150, 200)], 0.8, (True, True)),
    ],
)
def test_either_the_accuracy_or_the_mean_recall_must_clearly_lead(pairs, share, beats):
    found = constant_answer.compare(tally(pairs))
    assert (found.share, found.beats_share, found.beats_chance) == (share, *beats)
    assert found.is_beaten == any(beats)


@pytest.mark.parametrize(
    ("sizes", "weights"),
    [([80, 20], [8, 2]), ([98, 2], [95, 5]), ([99, 1], [9, 1]), ([2] * 40, None), ([30] * 3, None)],
)
def test_random_answers_rarely_pass(sizes, weights):
    draw = random.Random(0)
    labels = range(len(sizes))
    passed = 0
    for _ in range(400):
        pairs = [(draw.choices(labels, weights, k=n).count(at), n) for at, n in enumerate(sizes)]
        passed += constant_answer.compare(tally(pairs)).is_beaten
    assert passed / 400 <= 0.05


def test_every_gain_is_withheld_but_no_loss():
    rows = {
        "north": classify(GUESSER, alone=1300),
        "south": classify([(60, 80), (5, 20)], alone=90),
    }
    gains = gain.judge_all(rows, None)
    assert gains.participants["south"].verdict is Verdict.BETTER_ALONE
    for one in gains.participants["north"], gains.overall:
        assert one.verdict is Verdict.TOO_CLOSE
        assert "most common label" in gain_text.describe(one)


def test_the_total_decides_for_a_participant_with_a_single_label():
    north = classify([(780, 800), (150, 200)], alone=800)
    gains = gain.judge_all({"north": north, "south": classify([(48, 50)], alone=20)}, None)
    assert {one.verdict for one in gains.participants.values()} == {Verdict.GAINED}


def test_copies_of_a_test_set_add_no_evidence():
    row = classify([(72, 80), (5, 20)], alone=40)
    assert constant_answer.compare(constant_answer.add_tallies([row.tallies] * 8)).is_beaten
    assert not gain.judge_all(dict.fromkeys("abcdefgh", row), None).constant.is_beaten


@pytest.mark.parametrize("pairs", [[], GUESSER[:1], [*GUESSER, (0, 30)], [(1590, 1600), (20, 400)]])
def test_counts_that_do_not_explain_the_accuracy_are_skipped(pairs):
    north = classify(GUESSER, alone=1300)
    gains = gain.judge_all({"north": north, "south": replace(north, tallies=tally(pairs))}, None)
    assert (gains.constant, gains.overall.verdict) == (None, Verdict.GAINED)


def test_a_tagger_has_no_tallies():
    counts = LabelCounts.from_predictions([0, 0, 1], [0, 1, 1], 2)
    assert constant_answer.tally_counts(counts) == tally([(1, 2), (1, 1)])
    assert constant_answer.tally_counts(replace(counts, kind="entities")) == {}


@pytest.mark.parametrize("damage", [{"recall": 2}, {"recall": "x"}, {"support": -1}, {"label": []}])
def test_a_damaged_line_has_no_tallies(damage):
    row = {"label": "0", "recall": 0.5, "support": 4}
    assert constant_answer.tally_line({"labels": [row]}) == tally([(2, 4)])
    assert constant_answer.tally_line({"labels": [row | damage]}) == {}
