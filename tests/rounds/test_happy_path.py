"""Simulates a training in which every task succeeds."""

from fedoperator.api.round import round_name
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


def test_the_first_job_is_the_preparation():
    cluster = a_cluster().settle()
    assert [i.role for i in cluster.active_tasks()] == [Role.PREPARE]
    assert cluster.training.status.phase == "Pending"


def test_the_initial_model_comes_from_the_first_participant():
    cluster = a_cluster().settle().succeed_all()
    assert [(i.role, i.participant) for i in cluster.active_tasks()] == [(Role.INIT, "north")]
    assert cluster.training.status.phase == "Initialising"


def test_a_training_goes_through_all_its_rounds():
    cluster = a_cluster(rounds=4).run_to_end()
    status = cluster.training.status
    assert (status.phase, status.reason, status.progress) == ("Succeeded", "AllRoundsDone", "4/4")
    assert status.global_model.path == "digits-1a2b3c4d/global/4/1/model.safetensors"
    assert sorted(cluster.rounds) == [round_name("digits", n) for n in range(5)]
    for number in range(1, 5):
        states = {p.state for p in cluster.round(number).status.participants}
        assert states == {"Accepted"}


def test_weights_are_the_shares_of_the_samples():
    cluster = a_cluster().in_round(2)
    participants = cluster.round(1).status.participants
    total = sum(p.samples for p in participants)
    assert [p.weight for p in participants] == [p.samples / total for p in participants]


def test_a_record_shows_its_round_in_columns():
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}).run_to_end()
    status = cluster.round(1).status
    assert (status.accepted, status.score) == ("3/3", "accuracy=0.1")
    first = status.participants[0]
    assert status.shares.startswith(f"{first.name} {first.samples} ({first.weight:.3f}), ")


def test_a_record_of_many_participants_shows_as_many_as_fit():
    status = a_cluster(60, rounds=1).run_to_end().round(1).status
    assert status.accepted == "60/60"
    assert len(status.shares) <= 253
    assert status.shares.endswith(") ...")


def test_a_cap_on_samples_caps_the_weight():
    cluster = a_cluster(weight={"by": "Samples", "max": 10}).in_round(2)
    assert {p.weight for p in cluster.round(1).status.participants} == {1 / 3}


def test_folders_are_prepared_again_only_for_other_participants():
    cluster = a_cluster(rounds=3).in_round(2)
    cluster.edit_spec(rounds=4).in_round(3)
    assert [i.round for i in cluster.created if i.role is Role.PREPARE] == [0]
    names = [*(p.name for p in cluster.training.spec.participants), "newcomer"]
    cluster.edit_spec(participants=[{"name": name} for name in names]).run_to_end()
    assert [i.round for i in cluster.created if i.role is Role.PREPARE] == [0, 3]


def test_an_idle_operator_writes_nothing():
    cluster = a_cluster().in_round(1)
    before = cluster.writes
    for _ in range(5):
        cluster.reconcile()
        cluster.advance_time(seconds=10)
    assert cluster.writes == before


def test_finished_jobs_are_kept_for_two_rounds_and_then_deleted():
    cluster = a_cluster(rounds=5).in_round(4)
    assert {i.round for i in cluster.jobs} == {3, 4}


def test_records_beyond_the_history_are_forgotten():
    cluster = a_cluster(rounds=6, history=3).run_to_end()
    assert sorted(r.spec.round for r in cluster.rounds.values()) == [4, 5, 6]


def test_a_history_that_was_shortened_is_kept_to_from_the_next_round_on():
    cluster = a_cluster(rounds=6).in_round(5)
    cluster.edit_spec(history=2).run_to_end()
    assert sorted(r.spec.round for r in cluster.rounds.values()) == [5, 6]


def test_an_imported_model_is_nobodys_work_but_the_operators():
    cluster = a_cluster(model={"claimName": "llama", "path": "model.safetensors"}).settle()
    cluster.succeed_all()
    (importing,) = cluster.active_tasks()
    assert (importing.role, importing.participant) == (Role.INIT, "")
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_succeeded_training_is_never_touched_again():
    cluster = a_cluster(rounds=1).run_to_end()
    cluster.edit_spec(rounds=9).settle()
    assert (cluster.training.status.phase, cluster.active_tasks()) == ("Succeeded", [])


def test_a_training_being_deleted_is_left_alone():
    cluster = a_cluster().in_round(1)
    cluster.training = cluster.training.model_copy(update={"deleting": True})
    plan = cluster.reconcile()
    assert (plan.rounds, plan.create, plan.delete, plan.wake_at) == ((), (), (), None)


def test_progress_is_reported_in_events():
    cluster = a_cluster(rounds=1, evaluation={"by": "south"}).run_to_end()
    assert [e.reason for e in cluster.events] == [
        "RoundPublished",
        "RoundStarted",
        "RoundPublished",
        "Evaluated",
        "Succeeded",
    ]
