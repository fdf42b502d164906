"""Tests that participants that lose too many rounds are left out of later rounds for a while."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api.base import truncate_time
from fedoperator.api.participation import Quarantine, Selection
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.local import console
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.participants import quarantine
from fedoperator.rounds.participants.selection import select
from fedoperator.rounds.status import training_status
from fedtrain.contract import Role
from tests.support.rounds.simulator import START, SimulatedCluster, a_cluster, a_spec, a_training

OUT_OF_TWO = {"after": 2, "rounds": 2}


def loses(
    cluster: SimulatedCluster, *names: str, failure: Failure = Failure.DATA
) -> SimulatedCluster:
    """Run one round in which the named participants fail and all others report an update."""
    number = cluster.training.status.round
    for name in names:
        cluster.fail(cluster.task(name), failure, "NotFinite")
    cluster.settle()
    for _ in range(9):
        if cluster.training.status.round > number:
            return cluster
        cluster.succeed_all()
        cluster.advance_time(seconds=10)
    raise AssertionError(f"round {number} does not end: {cluster.training.status}")


def in_quarantine(**policy: int) -> SimulatedCluster:
    """A training in which north has lost rounds 1 and 2, so that round 3 begins without north."""
    cluster = a_cluster(rounds=9, quarantine=OUT_OF_TWO | policy, retries=0).in_round(1)
    return loses(loses(cluster, "north"), "north")


def invited(cluster: SimulatedCluster) -> list[str]:
    return cluster.round().spec.invited


def reasons(cluster: SimulatedCluster) -> list[str]:
    return [event.reason for event in cluster.events]


def test_quarantine_defaults_to_five_rounds_after_three_losses():
    assert a_training().spec.quarantine == Quarantine(after=3, rounds=5)


def test_a_participant_that_loses_too_many_rounds_in_a_row_is_quarantined_and_reported():
    cluster = in_quarantine()
    assert invited(cluster) == ["east", "south"]
    assert cluster.round().spec.quarantined == {"north": 4}
    assert cluster.round().spec.losing == {}
    status = cluster.training.status
    assert (status.participants.invited, status.participants.quarantined) == (2, 1)
    assert status.quarantine == "north up to round 4"
    (told,) = [event for event in cluster.events if event.reason == "Quarantined"]
    assert told.warning
    assert told.message == (
        "north keeps failing (NotFinite); excluded through round 4, unless too few others are "
        "left (spec.quarantine)"
    )


def test_the_line_of_the_round_and_the_series_say_who_is_out():
    cluster = in_quarantine()
    line = console.format_round(cluster.round(), cluster.training.spec)
    assert "without north (Quarantined)" in line
    telemetry = OperatorMetrics()
    seen = TrainingSnapshot(status=cluster.training.status, rounds=9, records=(cluster.round(),))
    telemetry.set_training(("default", "digits"), seen)
    text = telemetry.render().decode()
    of_training = 'namespace="default"'
    assert f'fedtrain_round_quarantined{{{of_training},training="digits"}} 1.0' in text
    north = f'{of_training},participant="north",training="digits"'
    assert f"fedtrain_participant_quarantined_until_round{{{north}}} 4.0" in text
    seen = TrainingSnapshot(status=cluster.training.status, rounds=9, records=(cluster.round(2),))
    telemetry.set_training(("default", "digits"), seen)
    assert f"fedtrain_participant_rounds_lost{{{north}}} 1.0" in telemetry.render().decode()


def test_it_comes_back_when_its_time_is_over_and_is_cleared_by_an_accepted_update():
    cluster = loses(loses(in_quarantine()))
    assert cluster.training.status.round == 5
    assert invited(cluster) == ["east", "north", "south"]
    assert cluster.training.status.quarantine == ""
    assert cluster.events[-1].message == "round 5 begins with east, north, south"
    assert "north can be invited again from round 5" in [e.message for e in cluster.events]
    assert cluster.round().spec.quarantined == {"north": 4}
    loses(cluster)
    assert (cluster.round().spec.losing, cluster.round().spec.quarantined) == ({}, {})


def test_a_participant_that_returns_and_loses_again_is_quarantined_again():
    cluster = loses(loses(loses(in_quarantine())), "north")
    assert cluster.training.status.round == 6
    assert cluster.round().spec.quarantined == {"north": 7}
    assert invited(cluster) == ["east", "south"]
    assert reasons(cluster).count("Quarantined") == 2


def test_an_accepted_update_ends_the_row():
    cluster = a_cluster(rounds=9, quarantine=OUT_OF_TWO, retries=0).in_round(1)
    for _ in range(3):
        loses(loses(cluster, "north"))
    assert "Quarantined" not in reasons(cluster)
    assert cluster.round().spec.losing == {}


def test_a_blameless_loss_neither_counts_nor_ends_the_streak():
    """The participant north loses a round, is unschedulable in the next, and loses again: two
    losses in a row.
    """
    quorum = {"minimum": 2, "deadline": "10m"}
    cluster = a_cluster(rounds=9, quorum=quorum, quarantine=OUT_OF_TWO, retries=0).in_round(1)
    loses(cluster, "north")
    assert cluster.round().spec.losing == {"north": 1}
    cluster.fail_to_start(cluster.task("north"), "Unschedulable")
    for name in ("south", "east"):
        cluster.succeed(cluster.task(name))
    cluster.settle()
    cluster.advance_time(minutes=11)
    cluster.settle()
    north = cluster.participant("north")
    assert (north.state, north.reason, north.failure) == ("Late", "Late", "Free")
    assert north.message == (
        "not running within quorum.deadline (10m) after the quorum had reported: "
        "Unschedulable: it cannot start"
    )
    loses(cluster)
    assert cluster.training.status.round == 3
    assert cluster.round().spec.losing == {"north": 1}
    loses(cluster, "north")
    assert cluster.round().spec.quarantined == {"north": 5}


def test_one_whose_pods_run_past_the_deadline_loses_the_round():
    quorum = {"minimum": 2, "deadline": "10m"}
    cluster = a_cluster(rounds=9, quorum=quorum, quarantine={"after": 1}, retries=0).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle()
    for name in ("south", "east"):
        cluster.succeed(cluster.task(name))
    cluster.advance_time(minutes=10)
    cluster.settle()
    north = cluster.participant("north")
    assert (north.state, north.failure, north.failures) == ("Late", "Counted", 0)
    loses(cluster)
    assert cluster.round().spec.quarantined == {"north": 6}


def test_free_failures_never_lead_to_quarantine():
    cluster = a_cluster(rounds=4, quarantine={"after": 1}, retries=0).in_round(1)
    for _ in range(3):
        for _ in range(4):
            cluster.evict(cluster.task("north"))
            cluster.settle()
            cluster.advance_time(minutes=6)
            cluster.settle()
        loses(cluster)
    assert "Quarantined" not in reasons(cluster)


def test_a_rejected_update_loses_the_round():
    cluster = a_cluster(rounds=9, quarantine={"after": 1}).in_round(1).succeed_all(Role.TRAIN)
    (aggregation,) = cluster.active_tasks(Role.AGGREGATE)
    cluster.succeed(aggregation, verdicts=".a.", reasons={"a": "NotFinite"})
    cluster.settle()
    assert cluster.participant("north", 1).state == "Rejected"
    assert cluster.round(2).spec.quarantined == {"north": 6}


def test_if_too_few_are_left_the_longest_quarantined_is_released():
    """The participant west is in quarantine the longest. When only two participants are left for a
    quorum of three, west is invited."""
    policy = {"after": 1, "rounds": 9}
    cluster = a_cluster(5, rounds=20, quarantine=policy, retries=0, quorum={"minimum": 3})
    loses(loses(cluster.in_round(1), "west"), "north")
    assert invited(cluster) == ["centre", "east", "south"]
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.succeed(identity)
    cluster.settle()
    everybody = cluster.training.spec.to_dict()["participants"]
    cluster.edit_spec(participants=[p for p in everybody if p["name"] != "centre"])
    loses(cluster)
    assert cluster.training.status.round == 4
    assert invited(cluster) == ["east", "south", "west"]
    assert cluster.round().spec.quarantined == {"north": 11, "west": 10}
    assert cluster.training.status.quarantine == "north up to round 11"
    text = "round 4 invites west despite its quarantine: too few others are left"
    assert text in [event.message for event in cluster.events]


def test_all_in_quarantine_are_released_as_far_as_they_are_needed():
    """The user removes all participants that are not in quarantine."""
    policy = {"after": 1, "rounds": 9}
    cluster = a_cluster(4, rounds=20, quarantine=policy, retries=0, quorum={"minimum": 2}).in_round(
        1
    )
    loses(cluster, "north", "west")
    assert invited(cluster) == ["east", "south"]
    cluster.edit_spec(participants=[{"name": "north"}, {"name": "west"}])
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason, status.participants.quarantined) == ("Training", "", 0)
    loses(cluster)
    ended = {p.name: p.state for p in cluster.round(2).status.participants}
    assert [ended[name] for name in ("east", "south")] == ["Dropped"] * 2
    assert [ended[name] for name in ("north", "west")] == ["Accepted"] * 2
    assert reasons(cluster).count("Released") == 2


def test_a_round_that_misses_its_quorum_releases_who_is_in_quarantine_last():
    cluster = in_quarantine()
    cluster.fail(cluster.task("south"), Failure.DATA, "NotFinite")
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "QuorumMissed")
    cluster.advance_time(minutes=1)
    cluster.settle()
    assert [p.name for p in cluster.round().status.participants] == ["east", "south", "north"]
    assert cluster.training.status.participants.quarantined == 0
    assert reasons(cluster).count("Released") == 1


def test_zero_ends_every_quarantine_with_the_next_round():
    cluster = in_quarantine()
    cluster.edit_spec(quarantine={"after": 0})
    assert invited(loses(cluster)) == ["east", "north", "south"]
    assert cluster.round().spec.quarantined == {}


def test_a_shorter_quarantine_holds_for_those_who_are_in_one():
    cluster = in_quarantine(rounds=6)
    assert cluster.round().spec.quarantined == {"north": 8}
    cluster.edit_spec(quarantine={"after": 2, "rounds": 1})
    assert invited(loses(cluster)) == ["east", "south"]
    assert cluster.round(4).spec.quarantined == {"north": 4}
    assert invited(loses(cluster)) == ["east", "north", "south"]


def test_one_removed_and_added_again_comes_back_without_a_past():
    cluster = in_quarantine()
    everybody = cluster.training.spec.to_dict()["participants"]
    cluster.edit_spec(participants=everybody[1:])
    loses(cluster)
    cluster.edit_spec(participants=everybody)
    assert invited(loses(cluster)) == ["east", "north", "south"]


def test_a_round_deleted_by_hand_releases_nobody_from_quarantine():
    cluster = in_quarantine()
    del cluster.rounds["digits-00003"]
    cluster.settle()
    assert cluster.round(3).spec.quarantined == {"north": 4}
    assert invited(cluster) == ["east", "south"]


def test_an_operator_that_sees_two_records_knows_who_is_out():
    cluster = a_cluster(rounds=9, quarantine=OUT_OF_TWO, retries=0, history=2).in_round(1)
    loses(loses(cluster, "north"), "north")
    loses(cluster)
    assert len(cluster.rounds) == 2
    assert cluster.round().spec.quarantined == {"north": 4}
    assert invited(cluster) == ["east", "south"]


# Invariants ----------------------------------------------------------------------------------

NAMES = [f"site-{k}" for k in range(6)]
OUTCOMES = {
    "accepted": {"state": "Accepted"},
    "failed": {"state": "Failed", "failure": "Counted"},
    "rejected": {"state": "Rejected"},
    "late": {"state": "Late", "failure": "Counted"},
    "queued": {"state": "Late", "failure": "Free"},
    "dropped": {"state": "Dropped"},
}
LOST = ("failed", "rejected", "late")


def a_federation(names: list[str], **changes: object) -> TrainingSpec:
    document = a_spec(3, **changes) | {"participants": [{"name": name} for name in names]}
    return TrainingSpec.model_validate(document)


@given(
    outcomes=st.lists(st.sampled_from([*OUTCOMES, "not invited"]), max_size=14),
    after=st.integers(1, 4),
    rounds=st.integers(1, 4),
)
def test_the_stored_losing_streak_equals_a_count_over_all_rounds(outcomes, after, rounds):
    """The number of lost rounds that FederatedRounds give for a participant agrees with a count
    over all rounds.
    """
    policy = {"after": after, "rounds": rounds}
    spec = a_federation(["a", "b"], quarantine=policy, quorum={"minimum": 1})
    before = None
    for number in range(1, len(outcomes) + 2):
        past = quarantine.update_history(spec, before)
        row, until = 0, 0
        for earlier, outcome in enumerate(outcomes[: number - 1], start=1):
            if outcome == "accepted":
                row, until = 0, 0
            elif outcome in LOST:
                row += 1
                until = earlier + rounds if row >= after else 0
        assert past.quarantined.get("a", 0) == until
        assert past.losing.get("a", 0) == (0 if until else row)
        if number <= len(outcomes):
            told = OUTCOMES.get(outcomes[number - 1])
            mine = [] if told is None else [TaskStatus(name="a", **told)]
            before = FederatedRound(
                name="r",
                spec=RoundSpec(
                    training="t",
                    round=number,
                    invited=["a"],
                    losing=dict(past.losing),
                    quarantined=dict(past.quarantined),
                ),
                status=RoundStatus(participants=mine),
            )


@given(
    until=st.dictionaries(st.sampled_from(NAMES), st.integers(1, 9)),
    number=st.integers(1, 9),
    fraction=st.floats(0.05, 1),
    minimum=st.integers(1, 6),
    quorum=st.integers(1, 6),
)
def test_nobody_in_quarantine_is_invited_unless_too_few_are_left(
    until, number, fraction, minimum, quorum
):
    chosen = Selection(fraction=fraction, minimum=minimum, seed=0)
    found = select(NAMES, chosen, number, at_least=quorum, quarantined=until)
    out = {name for name in NAMES if until.get(name, 0) >= number}
    free, least = set(NAMES) - out, max(minimum, quorum)
    released = set(found) & out
    assert len(released) == max(0, least - len(free))
    if released:
        assert free <= set(found)
        assert max(until[n] for n in released) <= min(
            (until[n] for n in out - released), default=99
        )
    undisturbed = select(NAMES, chosen, number, at_least=quorum)
    assert len(found) == min(len(undisturbed), max(len(free), least))
    assert set(undisturbed) - out <= set(found)


def size(model: object) -> int:
    return len(json.dumps(model.to_dict(), separators=(",", ":")))  # type: ignore[attr-defined]


@pytest.mark.parametrize("state", ["Failed", "Rejected"])
def test_a_thousand_in_quarantine_take_little_room(state):
    """The training's status names some participants in quarantine; the FederatedRound has a name
    and a number for each.
    """
    names = [f"a-participant-with-a-very-long-name-{k:04}" for k in range(1000)]
    spec = a_federation(names, quarantine={"after": 1}, rounds=9999, quorum={"minimum": 1})
    training = Training(name="d", namespace="n", uid="12345678", generation=1, spec=spec)
    lost = [TaskStatus(name=n, state=state, reason="NotFinite", message="x" * 200) for n in names]
    empty = FederatedRound(name="r", spec=RoundSpec(training="d", round=9998, invited=names))
    before = empty.model_copy(update={"status": RoundStatus(participants=lost)})
    past = quarantine.update_history(spec, before)
    assert len(past.quarantined) == 1000
    begun = RoundSpec(training="d", round=9999, invited=["x"], quarantined=dict(past.quarantined))
    assert size(begun) <= 49 * 1024
    record = FederatedRound(name="r", spec=begun, status=RoundStatus(phase="Training"))
    status = training_status.build(Context(training, {}, {}, truncate_time(START)), {9999: record})
    assert status.participants.quarantined == 1000
    assert len(status.quarantine) <= 253
    assert size(status) <= 8 * 1024
