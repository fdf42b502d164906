"""Participants take turns in a random order, which is the same for the same seed."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api.participation import Selection
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.participants.selection import select
from fedoperator.verdicts import attendance
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster

names = st.sets(st.from_regex("[a-z]{1,6}", fullmatch=True), min_size=1, max_size=30)
selections = st.builds(
    Selection,
    fraction=st.floats(0.01, 1),
    minimum=st.integers(1, 5),
    seed=st.integers(0, 2**40),
)


@given(names, selections, st.integers(1, 1000))
def test_it_is_a_function_of_names_seed_and_round(participants, selection, number):
    again = select(sorted(participants, reverse=True), selection, number)
    assert select(sorted(participants), selection, number) == again


@given(names, selections, st.integers(1, 1000), st.integers(1, 40))
def test_it_invites_as_many_as_asked_and_never_more_than_there_are(ps, selection, number, quorum):
    chosen = select(ps, selection, number, at_least=quorum)
    least = max(selection.minimum, quorum, selection.fraction * len(ps) - 1e-6)
    assert set(chosen) <= ps
    assert min(len(ps), least) <= len(chosen) <= len(ps)
    assert list(chosen) == sorted(set(chosen))


@given(names, selections, st.integers(1, 1000))
def test_removing_one_that_was_not_chosen_changes_nothing(participants, selection, number):
    chosen = select(participants, selection, number, at_least=1)
    for name in participants - set(chosen):
        fewer = select(participants - {name}, selection, number)
        assert set(fewer) <= set(chosen)


def list_accepted(cluster):
    """For each round, the participants whose update it has accepted."""
    rounds = (rnd.status.participants for rnd in cluster.rounds.values() if rnd.spec.round)
    return [[task.name for task in tasks if task.state == "Accepted"] for tasks in rounds]


@pytest.mark.parametrize(("fraction", "invited"), [(0.3, 3), (0.9, 9)])
def test_nobody_has_another_turn_before_everybody_has_had_one(fraction, invited):
    cluster = a_cluster(10, rounds=10, selection={"fraction": fraction}).run_to_end()
    turns = Counter(dict.fromkeys(cluster.training.spec.by_name, 0))
    for accepted in list_accepted(cluster):
        turns.update(accepted)
        assert len(accepted) == invited
        assert max(turns.values()) - min(turns.values()) <= 1
    assert set(turns.values()) == {invited}


def test_each_cycle_has_a_new_order():
    accepted = list_accepted(a_cluster(6, rounds=6, selection={"fraction": 0.33}).run_to_end())
    assert sorted(accepted[:3]) != sorted(accepted[3:])


def test_changed_members_disturb_nobodys_turn_and_a_new_one_does_not_catch_up():
    cluster = a_cluster(6, rounds=11, selection={"fraction": 0.33}).in_round(7)
    served = cluster.round().spec.invited
    waiting = sorted(cluster.training.spec.by_name.keys() - {*served})
    members = [*served, *waiting[1:], "new"]
    accepted = list_accepted(
        cluster.edit_spec(participants=[{"name": name} for name in members]).run_to_end()
    )
    assert sorted(accepted[7] + accepted[8]) == sorted([*waiting[1:], "new"])
    assert len({*accepted[9], *accepted[10]}) == 4


def test_a_stand_in_uses_up_its_own_turn():
    cluster = a_cluster(5, rounds=4, selection={"fraction": 0.2}, quorum={}).in_round(1)
    (first,) = cluster.active_tasks(Role.TRAIN)
    cluster.fail(first, Failure.DATA)
    others = cluster.training.spec.by_name.keys() - {first.participant}
    assert sorted(list_accepted(cluster.run_to_end())) == [[name] for name in sorted(others)]


def test_a_quarantine_costs_only_the_turns_that_fall_into_it():
    policy = {"selection": {"fraction": 0.5}, "quarantine": {"after": 1}, "quorum": {"minimum": 1}}
    cluster = a_cluster(6, rounds=6, **policy).in_round(1)
    first = cluster.active_tasks(Role.TRAIN)[0]
    cluster.fail(first, Failure.DATA)
    spec, rounds = cluster.run_to_end().training.spec, cluster.rounds.values()
    reasons = attendance.find_gaps(spec, rounds)[first.participant]
    assert reasons.count("Quarantined") in (2, 3)  # of five rounds


def test_three_of_five_is_three():
    assert len(select("abcde", Selection(fraction=0.6, seed=0), 1)) == 3


def test_the_trainings_seed_decides_the_samples_unless_the_selection_has_its_own():
    def invite(seed, /, **own):
        cluster = a_cluster(5, seed=seed, selection={"fraction": 0.4, **own})
        return [cluster.in_round(number).round(number).spec.invited for number in (1, 2)]

    assert invite(1) != invite(2)
    assert invite(1) == invite(2, seed=1)
    assert invite(0) == invite(2, seed=0)
