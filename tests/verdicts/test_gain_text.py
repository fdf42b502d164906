"""The words about a gain claim no more than was tested."""

from dataclasses import replace

import pytest

from fedoperator.verdicts import gain_text
from fedoperator.verdicts.gain import Gain, Gains, Verdict, judge_all
from fedoperator.verdicts.main_metric import Criterion
from tests.support.verdicts import losses

ACCURACY, LOSS = Criterion("accuracy", False), Criterion("loss", True)


def a_gain(verdict, together, interval=None, **rival):
    """With an interval, the scores are accuracies on 2,000 records, and otherwise losses."""
    ((name, other),) = rival.items()
    criterion, records = (ACCURACY, 2000) if interval else (LOSS, None)
    scores = {"rival": name, "together": together, "other": other}
    return Gain(verdict=verdict, criterion=criterion, **scores, records=records, interval=interval)


GAINED = a_gain(Verdict.GAINED, 0.9, alone=0.5, interval=(0.37, 0.43))
CLOSE = a_gain(Verdict.TOO_CLOSE, 0.51, alone=0.5, interval=(-0.02, 0.04))
BETTER_ALONE = a_gain(Verdict.BETTER_ALONE, 0.5, alone=0.9, interval=(-0.43, -0.37))
FELL = a_gain(Verdict.WORSE_THAN_BEFORE, 0.5, initial=0.9, interval=(-0.43, -0.37))
CLOSE_TO_INITIAL = a_gain(Verdict.TOO_CLOSE, 0.5, initial=0.51, interval=(-0.04, 0.02))
GAINED_UNTESTED = a_gain(Verdict.GAINED, 1, alone=2)
CLOSE_UNTESTED = a_gain(Verdict.TOO_CLOSE, 1, alone=1)
FELL_UNTESTED = a_gain(Verdict.WORSE_THAN_BEFORE, 2, initial=1)
DISPUTED = replace(GAINED, main=FELL_UNTESTED)
NOT_TESTED = "(significance not tested)"


def gains(*found, overall=None, unknown=()):
    participants = dict(zip("abcd", found, strict=False))
    return Gains(participants=participants, unknown=list(unknown), overall=overall)


@pytest.mark.parametrize(
    ("found", "headline"),
    [
        (gains(GAINED), "1 of 1 participant gained"),
        (gains(FELL, CLOSE, GAINED), "1 of 3 participants gained"),
        (gains(BETTER_ALONE, CLOSE), "0 of 2 participants gained"),
        (gains(FELL_UNTESTED, GAINED), "1 of 2 participants gained"),
        (gains(CLOSE, GAINED_UNTESTED), f"1 of 2 participants gained {NOT_TESTED}"),
        (
            gains(GAINED, GAINED, GAINED_UNTESTED),
            "3 of 3 participants gained (significance not tested for 1)",
        ),
        (gains(FELL, FELL), "Worse than before training for 2 participants"),
        (gains(FELL_UNTESTED), f"Worse than before training for 1 participant {NOT_TESTED}"),
        (
            gains(FELL_UNTESTED, CLOSE_TO_INITIAL),
            "Not clearly better than before training for 2 participants "
            "(significance not tested for 1)",
        ),
        (gains(CLOSE, CLOSE_TO_INITIAL), "Too close to tell"),
        (gains(CLOSE, overall=CLOSE), "Too close to tell on 2,000 test records"),
        (gains(CLOSE_UNTESTED, overall=CLOSE_UNTESTED), f"Too close to tell {NOT_TESTED}"),
        (
            gains(CLOSE, CLOSE, overall=BETTER_ALONE),
            "Too close to tell for each participant; all together: better alone",
        ),
    ],
)
def test_the_headline_counts_the_verdicts_and_says_how_many_are_untested(found, headline):
    assert gain_text.summarize(found) == headline


@pytest.mark.parametrize(
    ("found", "start"), [(GAINED, "1 of 1 participant"), (CLOSE, "Too close to tell who")]
)
def test_the_headline_can_name_the_rival(found, start):
    headline = gain_text.summarize(gains(found), over=" over training alone")
    assert headline == f"{start} gained over training alone"


@pytest.mark.parametrize(
    ("interval", "points"),
    [
        ((0.3742, 0.4251), "+37.4 to +42.5"),
        ((-0.001, 0.012), "-0.1 to +1.2"),
        ((0.00004, 0.5), "+0.004 to +50.0"),
        ((-0.5, -0.000349), "-50.0 to -0.03"),
    ],
)
def test_an_interval_is_in_points_and_never_rounded_to_zero(interval, points):
    assert gain_text.describe_evidence(replace(GAINED, interval=interval)) == (
        f"accuracy 0.9 against 0.5 alone, on 2,000 test records; 95% interval {points} points"
    )


@pytest.mark.parametrize(
    ("found", "ending"),
    [
        (DISPUTED, f"points; but loss 2 against 1 before training {NOT_TESTED}"),
        (replace(GAINED, main=GAINED_UNTESTED), "points"),
        (replace(FELL, main=FELL_UNTESTED), "points"),
        (replace(GAINED, criterion=Criterion("drift", less_is_better=True)), "points"),
        (
            replace(GAINED, criterion=Criterion("accuracy", less_is_better=True)),
            "points; the training says that lower is better, despite the metric's name",
        ),
    ],
)
def test_the_evidence_ends_with_whatever_speaks_against_the_verdict(found, ending):
    assert gain_text.describe_evidence(found).endswith(ending)


@pytest.mark.parametrize(
    ("found", "rows", "notes"),
    [
        (gains(GAINED), "a", []),
        (gains(GAINED, overall=GAINED), "a", []),
        (gains(FELL, GAINED), "a, b", ["There is no verdict for all together."]),
        (gains(FELL, GAINED, overall=CLOSE), "a, b, all together", []),
        (
            gains(FELL, CLOSE, GAINED, overall=CLOSE),
            "a, b, all together",
            ["Not listed: 1 more participant."],
        ),
        (
            gains(GAINED, unknown="uvwxyz"),
            "a",
            ["Could not be compared: u, v, w, x, y and 1 more."],
        ),
        (gains(FELL, GAINED_UNTESTED, overall=CLOSE), "a, b, all together", [gain_text.UNTESTED]),
        (gains(DISPUTED), "a", [gain_text.UNTESTED]),
    ],
)
def test_the_notes_say_what_the_rows_leave_out(found, rows, notes):
    assert ", ".join(name for name, _ in gain_text.list_rows(found, limit=2)) == rows
    assert gain_text.list_notes(found, limit=2) == notes


@pytest.mark.parametrize(
    ("other", "tone"),
    [
        (GAINED, "good"),
        (GAINED_UNTESTED, "plain"),
        (CLOSE, "plain"),
        (BETTER_ALONE, "warn"),
        (FELL, "warn"),
        (DISPUTED, "warn"),
    ],
)
def test_the_worst_verdict_sets_the_tone(other, tone):
    assert gain_text.choose_tone([GAINED, other]) == tone


def test_a_terminal_lists_the_worst_off_first_in_aligned_rows():
    rows = {"north": losses(alone=2, together=1), "west": losses(alone=3, together=4)}
    records = "on an unknown number of test records"
    assert gain_text.format_lines(judge_all(rows, None), limit=2) == [
        "",
        f"Verdict: 1 of 2 participants gained {NOT_TESTED}",
        f"  west   better alone {NOT_TESTED}: loss 4 against 3 alone, {records}",
        f"  north  gained {NOT_TESTED}: loss 1 against 2 alone, {records}",
        "There is no verdict for all together.",
        gain_text.UNTESTED,
    ]


def test_a_terminal_shows_nothing_without_a_verdict():
    assert gain_text.format_lines(gains(unknown=["north"]), limit=2) == []
