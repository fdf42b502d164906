"""Tables of cases for the quorum, selection, quarantine, and who has contributed to a model."""

import hashlib
from datetime import timedelta

import pytest

from fedoperator.api.participation import Quorum, Selection
from fedoperator.api.round import Contributions
from fedoperator.api.score_status import FirstUpdates
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Problem
from fedoperator.rounds.participants import (
    contributions,
    quarantine,
    quorum,
    quorum_retry,
    selection,
)
from tests.support.rounds.builders import NAMES, PRIVATE, a_round, at, build_tasks, with_status
from tests.support.rounds.simulator import a_training


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("Reported Reported Late", "CLOSED"),
        ("Reported Reported Running", "OPEN"),
        ("Reported Retrying Failed", "OPEN"),
        ("Reported Rejected Failed", "MISSED"),
        ("Running Dropped Late", "MISSED"),
    ],
)
def test_a_quorum_of_two_is_missed_once_fewer_can_report(states, expected):
    assert quorum.check(build_tasks(states), 2).name == expected


@pytest.mark.parametrize(
    ("states", "on_miss", "ends"),
    [
        ("Reported Failed", "Fail", True),
        ("Reported Failed", "Retry", False),
        ("Reported Dropped:Removed", "Fail", False),
        ("Failed Dropped:TrainingOver", "Fail", True),
    ],
)
def test_a_missed_quorum_ends_a_strict_training_unless_an_edit_caused_it(states, on_miss, ends):
    assert quorum.ends_training(build_tasks(states), Quorum(on_miss=on_miss), 2) is ends


@pytest.mark.parametrize(
    ("states", "failure", "is_fatal"),
    [
        ("Failed Failed", "Contract", True),
        ("Failed Failed", "Counted", False),
        ("Failed Invited", "Contract", False),
        ("Failed", "Contract", False),  # south has not tried yet
    ],
)
def test_a_broken_contract_is_fatal_only_if_everybody_breaks_it(states, failure, is_fatal):
    tasks = build_tasks(states, failure=failure)
    found = quorum.find_fatal_failure(tasks, a_training(2).spec.participants)
    assert found == (tasks[0] if is_fatal else None)


def invite_more(states, changes, *, stalled=(), not_before=0, failure="", planned=None):
    """The status at minute 0 of a round that needs two updates."""
    training = with_status(a_training(**changes), observed_generation=1)
    tasks = build_tasks(states, failure=failure)
    rnd = a_round(2, planned, phase="Training", participants=tasks, not_before=at(not_before))
    return quorum_retry.invite_more(Context(training, {}, {}, at(0)), rnd, stalled)


STRICT = {"quorum": {"minimum": 2, "onMiss": "Fail"}}


@pytest.mark.parametrize(
    ("states", "changes", "given", "invited"),
    [
        ("Reported Failed", {}, {}, "south east"),
        ("Reported Failed", {"suspend": True}, {}, ""),
        ("Reported Failed", STRICT, {}, ""),
        ("Reported Failed Dropped:Removed", {"participants": 2}, {}, "south"),
        ("Reported Dropped:BudgetSpent", PRIVATE, {}, "east"),
        ("Reported Late", PRIVATE, {"planned": {"spent": ["east"]}}, "south"),
        ("Failed Failed Failed", {}, {"failure": "Contract"}, ""),
        ("Reported Running", {}, {"stalled": ["south"]}, "east"),
        ("Reported Running Running", {"participants": 5}, {}, ""),
        ("Running Running Failed", {"participants": 4, **STRICT}, {"stalled": ["south"]}, "west"),
        ("Reported", {}, {"planned": {"quarantined": {"east": 2}}}, "south"),
        ("Reported", {}, {"planned": {"quarantined": {"south": 2}}}, "east"),
    ],
)
def test_a_round_invites_the_lost_again_and_as_many_others_as_it_lacks(
    states, changes, given, invited
):
    tasks = invite_more(states, changes, **given).participants
    assert [task.name for task in tasks if task.state == "Invited"] == invited.split()


@pytest.mark.parametrize(
    ("states", "not_before", "expected", "misses"),
    [
        ("Reported Failed", None, at(0) + timedelta(seconds=2), 1),
        ("Reported Failed", 1, at(1), 0),
        ("Reported Running", 1, None, 0),
    ],
)
def test_a_round_backs_off_while_it_has_somebody_to_invite(states, not_before, expected, misses):
    status = invite_more(states, {}, not_before=not_before)
    assert (status.not_before, status.misses) == (expected, misses)
    assert status.participants == build_tasks(states)


@pytest.mark.parametrize(
    ("given", "options", "count"),
    [
        ({"fraction": 0.01}, {}, 1),
        ({"fraction": 0.28}, {}, 7),  # although 0.28 * 25 is a little more in floating point
        ({"fraction": 0.29}, {}, 8),
        ({"fraction": 0.01, "minimum": 3}, {"at_least": 2}, 3),
        ({"fraction": 0.01, "minimum": 3}, {"at_least": 4}, 4),
        ({}, {"quarantined": {"0": 1, "1": 2, "2": 3}}, 23),
        ({}, {"quarantined": {"1": 2, "2": 3}, "at_least": 24}, 24),
    ],
)
def test_round_2_invites_its_share_of_25_and_at_least_its_quorum(given, options, count):
    names = [str(number) for number in range(25)]
    assert len(selection.select(names, Selection(seed=0, **given), 2, **options)) == count


def test_the_order_is_that_of_the_hash_of_seed_round_and_name():
    by_hash = sorted(NAMES, key=lambda name: hashlib.sha256(f"7/2/{name}".encode()).hexdigest())
    assert Selection(seed=7).shuffle(NAMES, 2) == by_hash


@pytest.mark.parametrize(
    ("state", "failure", "is_at_fault"),
    [
        ("Late", "Counted", True),
        ("Late", "Free", False),
        ("Failed", "Data", True),
        ("Rejected:NotFinite", "", True),
        ("Rejected:SumOutOfBound", "", False),  # anybody in the sum may have caused it
        ("Dropped", "Counted", False),
    ],
)
def test_a_participant_is_blamed_only_for_its_own_failures(state, failure, is_at_fault):
    assert quarantine.is_at_fault(*build_tasks(state, failure=failure)) is is_at_fault


@pytest.mark.parametrize(
    ("before", "state", "changes", "after"),
    [
        ({}, "Failed", {}, {"losing": {"north": 1}}),
        ({"losing": {"north": 1}}, "Failed", {}, {"losing": {"north": 2}}),
        ({"losing": {"north": 2}}, "Failed", {}, {"quarantined": {"north": 15}}),
        ({"losing": {"north": 2}}, "Dropped", {}, {"losing": {"north": 2}}),
        ({"losing": {"north": 2}}, "Accepted", {}, {}),
        ({"losing": {"north": 2}}, "Failed", {"quarantine": {"after": 0}}, {}),
        ({"losing": {"north": 2}}, "Dropped:BudgetSpent", PRIVATE, {}),
        ({"quarantined": {"north": 9}}, "Failed", {}, {"quarantined": {"north": 15}}),
        ({"quarantined": {"north": 9}}, "Accepted", {}, {}),
        ({"quarantined": {"east": 12, "gone": 12}}, "Accepted", {}, {"quarantined": {"east": 12}}),
        ({"quarantined": {"east": 99}}, "Accepted", {}, {"quarantined": {"east": 15}}),
    ],
)
def test_a_third_failure_in_round_10_quarantines_until_round_15(before, state, changes, after):
    rnd = a_round(10, before, participants=build_tasks(state))
    history = quarantine.update_history(a_training(**changes).spec, rnd)
    assert history == quarantine.FailureHistory(**after)


def test_a_quarantine_includes_its_last_round_and_those_who_are_needed_are_released():
    until = {"north": 5, "south": 4, "east": 3, "west": 2}
    planned = {"invited": ["north"], "quarantined": until}
    assert a_round(3, planned).excluded == {"south": 4, "east": 3}
    with_south = a_round(3, planned, participants=build_tasks("Failed Invited"))
    assert with_south.excluded == {"east": 3}
    later = a_round(5, planned, participants=build_tasks("Invited Invited"))
    assert quarantine.list_released(later) == ["north"]
    order = ["west", "centre", "east", "south", "north"]
    assert quarantine.sort_quarantined_last(NAMES, until, 3) == order
    assert not quarantine.is_quarantined({}, "north", 1)


def a_trained_round(number, states, earlier=None, **status):
    return a_round(number, {"contributions": earlier}, participants=build_tasks(states), **status)


@pytest.mark.parametrize(
    ("last", "absent", "text"),
    [
        (a_trained_round(1, "Accepted Accepted Accepted"), [], ""),
        (a_trained_round(1, "Accepted Late Rejected"), ["east", "south"], "without east, south"),
        (
            a_trained_round(1, "Accepted Late"),
            ["east", "south"],
            "without south, and without east (never invited)",
        ),
        (a_trained_round(2, "Accepted Late", {"missing": ["east"]}), ["east"], "without east"),
        (a_trained_round(2, "Accepted Late", {"resting": ["east"]}), [], ""),
        (a_trained_round(2, "Accepted Late"), [], ""),  # round 1 is not on record
    ],
)
def test_a_participant_is_absent_if_no_round_accepted_its_update(last, absent, text):
    spec = a_training().spec
    assert contributions.list_absent(spec, last) == absent
    assert contributions.describe_absent(spec, last, []) == text


def test_three_of_the_absent_are_named():
    assert contributions.describe_names(NAMES) == "without north, south, east and 2 more"


@pytest.mark.parametrize(
    ("previous", "carried"),
    [
        (None, None),
        (
            a_trained_round(1, "Late Reported", phase="Abandoned"),
            Contributions(new=["south", "west"], missing=["north"]),
        ),
        (a_trained_round(2, "Accepted"), None),
        (
            a_trained_round(2, "Accepted Late Failed", {"new": ["east"]}),
            Contributions(new=["west"], resting=["north"], missing=["east", "south"]),
        ),
    ],
)
def test_a_round_of_south_and_west_carries_only_the_exceptions(previous, carried):
    assert contributions.carry(a_training(4).spec, previous, ["south", "west"]) == carried


def test_removed_participants_make_room_for_current_ones():
    removed = [f"former-{number:03d}" for number in range(1000)]
    previous = a_trained_round(2, "Accepted", {"resting": removed})
    carried = contributions.carry(a_training().spec, previous, ["south"])
    assert carried.resting == [*removed[:999], "north"]


ONLY_NORTH = FirstUpdates(usual=0, others={"north": 1})


@pytest.mark.parametrize(
    ("known", "rounds", "expected"),
    [
        (None, [a_round(0), a_trained_round(1, "Accepted Late")], ONLY_NORTH),
        (None, [a_trained_round(1, "Reported", phase="Training")], None),
        (None, [a_trained_round(4, "Late Accepted Late", {})], FirstUpdates(since=4, usual=4)),
        (ONLY_NORTH, [a_trained_round(2, "Accepted")], None),
        (
            ONLY_NORTH,
            [a_trained_round(2, "Accepted Accepted Accepted", {"new": ["south", "east"]})],
            FirstUpdates(usual=2, others={"north": 1}),
        ),
    ],
)
def test_first_updates_come_from_finished_rounds_with_a_known_past(known, rounds, expected):
    training = with_status(a_training(), first_updates=known)
    by_number = {rnd.spec.round: rnd for rnd in rounds}
    assert contributions.track_first_updates(training, by_number) == expected


@pytest.mark.parametrize(
    ("reason", "absent", "expected"),
    [
        ("TargetReached", "", ("TargetReached", "done")),
        ("TargetReached", "without east", ("ParticipantsMissing", "Succeeded without east: done")),
        ("BudgetSpent", "without east", ("BudgetSpent", "Succeeded without east: done")),
    ],
)
def test_an_absence_replaces_the_reason_of_a_success_but_not_budget_spent(reason, absent, expected):
    end = contributions.qualify(Problem(reason=reason, message="done"), absent)
    assert (end.reason, end.message) == expected
