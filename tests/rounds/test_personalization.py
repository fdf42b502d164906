"""After the last round each participant fine-tunes the model, and may fail without consequences."""

import pytest

from fedoperator.api.recipe_defaults import RecipeDefaults
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

FINE_TUNE = {"fineTune": {"parameters": {"lr": 0.5}}}


def at_the_last_phase(**changes) -> SimulatedCluster:
    spec = {"rounds": 2, "personalization": FINE_TUNE, "evaluation": {"by": "north"}, **changes}
    cluster = a_cluster(**spec).in_round(spec["rounds"])
    for _ in range(9):
        if cluster.active_tasks(Role.PERSONALIZE):
            return cluster
        cluster.succeed_all()
    raise AssertionError("the last phase never begins")


def test_it_begins_once_the_last_model_is_measured():
    cluster = a_cluster(rounds=2, personalization=FINE_TUNE, evaluation={"by": "north"}).in_round(2)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    assert {i.role for i in cluster.active_tasks()} == {Role.EVALUATE}
    while cluster.active_tasks(Role.EVALUATE):
        cluster.succeed_all(Role.EVALUATE)
    assert {(i.role, i.round, i.participant) for i in cluster.active_tasks()} == {
        (Role.PERSONALIZE, 2, name) for name in ("north", "south", "east")
    }
    assert cluster.training.status.phase == "Personalizing"


def test_it_needs_no_evaluation_before_it():
    cluster = at_the_last_phase(evaluation=None)
    assert not [i for i in cluster.created if i.role is Role.EVALUATE]


def test_everybody_is_asked_also_who_was_never_selected():
    cluster = at_the_last_phase(
        quorum={"minimum": 1}, selection={"fraction": 0.1, "seed": 3}, rounds=1
    )
    trained = {i.participant for i in cluster.created if i.role is Role.TRAIN}
    assert len(trained) == 1
    assert len(cluster.active_tasks(Role.PERSONALIZE)) == 3


def test_its_task_names_the_last_model_and_the_parameters_that_differ():
    cluster = at_the_last_phase(parameters={"lr": 0.1, "epochs": 5})
    task = cluster.workloads[cluster.task("north", Role.PERSONALIZE)].task
    assert task.model.path == "global/2/1"
    assert task.model.digest == cluster.round(2).status.global_model.digest
    assert task.parameters == {"lr": 0.5, "epochs": 5}
    assert task.output == "updates/north/2/personalization-1"
    assert task.codec is None


def test_metrics_before_and_after_are_in_the_record_and_summed_up_in_the_status():
    cluster = at_the_last_phase(rounds=1)
    told = {"north": (0.2, 0.9, 10), "south": (0.4, 0.6, 30), "east": (0.6, 0.8, 60)}
    for name, (before, after, samples) in told.items():
        cluster.succeed(
            cluster.task(name, Role.PERSONALIZE),
            before={"accuracy": before, "only": 1.0},
            metrics={"accuracy": after},
            samples=samples,
        )
    cluster.settle()
    record, status = cluster.round(1), cluster.training.status
    tuned = record.status.personalization
    found = {t.name: (t.before["accuracy"], t.metrics["accuracy"]) for t in tuned}
    assert found == {name: (before, after) for name, (before, after, _) in told.items()}
    assert status.phase == "Succeeded"
    assert set(status.personalized) == {"accuracy"}
    summed = status.personalized["accuracy"]
    assert summed.before == pytest.approx(0.1 * 0.2 + 0.3 * 0.4 + 0.6 * 0.6)
    assert summed.after == pytest.approx(0.1 * 0.9 + 0.3 * 0.6 + 0.6 * 0.8)
    assert (summed.worst.name, summed.best.name) == ("south", "north")
    (event,) = [e for e in cluster.events if e.reason == "Personalized"]
    assert (
        "accuracy 0.5 -> 0.75 (mean over participants; worst south 0.6, best north 0.9)"
        in event.message
    )


def test_failed_participants_are_reported_and_the_training_succeeds():
    cluster = at_the_last_phase(retries=0)
    cluster.fail(cluster.task("north", Role.PERSONALIZE), Failure.CONTRACT, "NoEvaluate")
    cluster.fail(cluster.task("south", Role.PERSONALIZE), Failure.COUNTED, "ScriptKilled")
    said = {event.reason for event in cluster.reconcile().events if event.warning}
    assert said == {"NoEvaluate", "ScriptKilled"}
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    states = {t.name: t.state for t in cluster.round(2).status.personalization}
    assert states == {"north": "Failed", "south": "Failed", "east": "Reported"}
    assert cluster.training.status.personalized["accuracy"].worst.name == "east"


def test_no_participant_delays_it_for_ever():
    cluster = at_the_last_phase(quorum={"minimum": 1, "deadline": "10m"})
    cluster.succeed(cluster.task("north", Role.PERSONALIZE))
    cluster.mark_ready(cluster.task("south", Role.PERSONALIZE))
    cluster.settle()
    cluster.advance_time(minutes=101)
    assert [key.participant for key in cluster.settle().active_tasks()] == ["east"]
    cluster.advance_time(minutes=10)  # east has had a whole deadline since south made room
    cluster.settle()
    states = {t.name: t.state for t in cluster.round(2).status.personalization}
    assert states == {"north": "Reported", "south": "Late", "east": "Late"}
    assert cluster.training.status.phase == "Succeeded"


def with_a_long_fine_tuning(length, parameters):
    return at_the_last_phase(
        quorum={"minimum": 1, "deadline": "10m"},
        recipe={"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}, **length},
        personalization={"fineTune": {"parameters": parameters}},
    )


def list_states(cluster):
    return {task.name: task.state for task in cluster.settle().round(2).status.personalization}


@pytest.mark.parametrize(
    ("length", "parameters", "minutes"),
    [
        ({"epochs": 0.2}, {"epochs": 2}, 100),
        ({"epochs": 0.1}, {"epochs": 2.1}, 210),
        ({"steps": 10, "batchSize": 8}, {"steps": 250, "batchSize": 4}, 130),
        ({"epochs": 1}, {"epochs": 0.1}, 100),
        ({"epochs": 0.2}, {"steps": 500}, 100),
    ],
)
def test_a_recipe_gets_a_deadline_for_each_round_of_work_and_at_least_ten(
    length, parameters, minutes
):
    cluster = with_a_long_fine_tuning(length, parameters)
    cluster.mark_ready(cluster.task("north", Role.PERSONALIZE))
    cluster.settle().advance_time(minutes=minutes - 1)
    assert list_states(cluster)["north"] == "Running"
    cluster.advance_time(minutes=2)
    assert list_states(cluster)["north"] == "Late"


def test_that_deadline_counts_the_epochs_that_the_training_has_kept():
    cluster = with_a_long_fine_tuning({}, {"epochs": 2})
    status = cluster.training.status.replace(recipe_defaults=RecipeDefaults(epochs=0.1))
    cluster.training = cluster.training.replace(status=status)
    cluster.mark_ready(cluster.task("north", Role.PERSONALIZE))
    cluster.settle().advance_time(minutes=199)
    assert list_states(cluster)["north"] == "Running"
    cluster.advance_time(minutes=2)
    assert list_states(cluster)["north"] == "Late"


def test_long_fine_tunings_can_take_turns_on_one_node():
    cluster = with_a_long_fine_tuning({"epochs": 0.2}, {"epochs": 2})
    tasks = cluster.active_tasks(Role.PERSONALIZE)
    for task in tasks[1:]:
        cluster.fail_to_start(task, "Unschedulable")
    for task in tasks:
        cluster.mark_ready(task)
        cluster.settle().advance_time(minutes=90)
        assert "Late" not in list_states(cluster).values()
        cluster.succeed(task)
        cluster.settle()
    assert set(list_states(cluster).values()) == {"Reported"}


def test_a_failure_that_counts_is_tried_again():
    cluster = at_the_last_phase(retries=1)
    cluster.fail(cluster.task("north", Role.PERSONALIZE))
    cluster.settle()
    cluster.advance_time(seconds=5)
    cluster.settle()
    assert cluster.task("north", Role.PERSONALIZE).attempt == 2


def test_suspension_takes_it_away_and_resumption_gives_it_back():
    cluster = at_the_last_phase()
    cluster.edit_spec(suspend=True).settle()
    assert not cluster.active_tasks()
    assert cluster.training.status.phase == "Suspended"
    cluster.edit_spec(suspend=False).settle()
    assert {i.attempt for i in cluster.active_tasks(Role.PERSONALIZE)} == {2}


def test_more_rounds_end_it_and_it_starts_over_after_the_new_last_one():
    cluster = at_the_last_phase()
    cluster.edit_spec(rounds=3).settle()
    assert not cluster.active_tasks(Role.PERSONALIZE)
    assert cluster.round(2).status.personalization == []
    assert {i.round for i in cluster.active_tasks()} == {3}
    cluster.run_to_end()
    assert {t.state for t in cluster.round(3).status.personalization} == {"Reported"}


def test_a_stop_ends_the_rounds_and_not_the_last_phase():
    rules = {"metric": "accuracy", "target": 0.2}
    cluster = a_cluster(
        rounds=9, evaluation={"by": "north"}, stop=rules, personalization=FINE_TUNE
    ).run_to_end()
    status = cluster.training.status
    assert (status.reason, status.global_model.round) == ("StoppedEarly", 2)
    assert len(cluster.round(2).status.personalization) == 3


def test_ditto_alone_has_no_final_phase_but_passes_its_pull_to_every_task():
    cluster = a_cluster(rounds=1, personalization={"ditto": {"pull": 0.25}}).run_to_end()
    tasks = [w.task for i, w in cluster.workloads.items() if i.role is Role.TRAIN]
    assert {task.pull for task in tasks} == {0.25}
    assert not [i for i in cluster.workloads if i.role is Role.PERSONALIZE]


def test_the_exchange_patterns_are_passed_to_every_role():
    exchange = {"claimName": "exchange", "include": ["a.*"], "exclude": ["*.b"]}
    spec = {"exchange": exchange, "evaluation": {}, "personalization": FINE_TUNE, "rounds": 1}
    cluster = a_cluster(2, **spec).run_to_end()
    script = (Role.INIT, Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE)
    tasks = [w.task for i, w in cluster.workloads.items() if i.role in script]
    assert len(tasks) == 7
    assert {(task.include, task.exclude) for task in tasks} == {(("a.*",), ("*.b",))}


def test_fewer_rounds_in_the_middle_of_one_fine_tune_no_earlier_model():
    cluster = a_cluster(rounds=5, personalization={"fineTune": {}}).in_round(3)
    cluster.edit_spec(rounds=1).settle().succeed_all(Role.PREPARE)
    assert cluster.active_tasks(Role.PERSONALIZE) == []
    cluster.run_to_end()
    assert {i.round for i in cluster.created if i.role is Role.PERSONALIZE} == {3}
