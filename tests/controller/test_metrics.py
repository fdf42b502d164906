"""Tests the operator's metrics as Prometheus reads them."""

import re
import subprocess
from datetime import UTC, datetime

import pytest

from fedoperator.api.activity import Activity, TaskActivity
from fedoperator.api.base import GlobalModel
from fedoperator.api.baseline_status import Baselines, ParticipantScores, Scores
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import Accelerators, AggregationStats, Range, RoundStatus
from fedoperator.api.status import TrainingStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from tests.support.guarantee_views import Views
from tests.support.rounds.flawed_result import finish_flawed, start_flawed
from tests.support.rounds.simulator import a_cluster, with_a_budget
from tests.support.verdicts import spec_with

NOW = datetime(2026, 11, 28, tzinfo=UTC)
KEY = ("hospitals", "digits")
LABELS = 'namespace="hospitals",training="digits"'


def a_record(number: int, *participants: TaskStatus, **status: object) -> FederatedRound:
    return FederatedRound(
        name=f"digits-{number:05d}",
        uid="u",
        resource_version="1",
        spec=RoundSpec(training="digits", round=number, invited=["north"]),
        status=RoundStatus(participants=list(participants), **status),
    )


def a_sight(*records: FederatedRound, **status: object) -> TrainingSnapshot:
    return TrainingSnapshot(status=TrainingStatus(**status), rounds=10, records=records)


def accepted(name: str, **measured: object) -> TaskStatus:
    return TaskStatus(name=name, state="Accepted", **measured)


@pytest.fixture
def telemetry() -> OperatorMetrics:
    return OperatorMetrics()


def values(telemetry: OperatorMetrics, name: str) -> dict[str, float]:
    """The values of a metric, by all its labels except `namespace` and `training`."""
    lines = re.findall(rf"^{name}(?:{{(.*)}})? (\S+)$", telemetry.render().decode(), re.MULTILINE)
    own = ("namespace=", "training=")
    kept = [(",".join(p for p in n.split(",") if not p.startswith(own)), v) for n, v in lines]
    return {labels.replace('"', ""): float(value) for labels, value in kept}


def test_a_training_is_in_exactly_one_phase(telemetry):
    telemetry.set_training(KEY, a_sight(phase="Blocked", reason="ImagePullFailed"))
    phases = values(telemetry, "fedtrain_training_phase")
    assert len(phases) == 11
    assert [name for name, value in phases.items() if value] == ["phase=Blocked"]
    assert values(telemetry, "fedtrain_training_reason") == {"reason=ImagePullFailed": 1}


def test_all_series_vanish_with_their_training(telemetry):
    telemetry.set_training(
        KEY, a_sight(a_record(1, accepted("north", samples=100)), metrics={"a": 1})
    )
    telemetry.set_training(("hospitals", "other"), a_sight())
    assert LABELS.encode() in telemetry.render()
    telemetry.remove_training(KEY)
    assert LABELS.encode() not in telemetry.render()
    assert b'training="other"' in telemetry.render()


def test_a_removed_participant_has_no_series_any_more(telemetry):
    before = a_record(1, accepted("north", samples=1), accepted("south", samples=2))
    telemetry.set_training(KEY, a_sight(before))
    assert len(values(telemetry, "fedtrain_participant_samples")) == 2
    telemetry.set_training(KEY, a_sight(a_record(2, accepted("north", samples=3))))
    assert values(telemetry, "fedtrain_participant_samples") == {"participant=north": 3}


def test_a_participants_series_do_not_blink_between_rounds(telemetry):
    last = a_record(1, accepted("north", samples=100, seconds=2.5, weight=0.25))
    current = a_record(2, TaskStatus(name="north", state="Running"))
    telemetry.set_training(KEY, a_sight(last, current))
    assert values(telemetry, "fedtrain_participant_samples") == {"participant=north": 100}
    assert values(telemetry, "fedtrain_participant_seconds") == {"participant=north": 2.5}
    assert values(telemetry, "fedtrain_participant_weight") == {"participant=north": 0.25}
    reported = a_record(2, TaskStatus(name="north", state="Reported", samples=7))
    telemetry.set_training(KEY, a_sight(last, reported))
    assert values(telemetry, "fedtrain_participant_samples") == {"participant=north": 7}


def test_metrics_of_the_global_model_have_its_round(telemetry):
    model = GlobalModel(round=4, path="x/global/4/1/model.safetensors", digest="sha256:0")
    sight = a_sight(round=5, global_model=model, evaluated_round=3, metrics={"accuracy": 0.9})
    telemetry.set_training(KEY, sight)
    assert values(telemetry, "fedtrain_training_round") == {"": 5}
    assert values(telemetry, "fedtrain_training_rounds") == {"": 10}
    assert values(telemetry, "fedtrain_global_model_round") == {"": 4}
    assert values(telemetry, "fedtrain_global_metric") == {"metric=accuracy": 0.9}
    assert values(telemetry, "fedtrain_global_metric_from_counts") == {"metric=accuracy": 0}
    assert values(telemetry, "fedtrain_global_metric_round") == {"": 3}


def test_the_round_in_progress_is_counted_by_state(telemetry):
    late = TaskStatus(name="south", state="Late", failures=2)
    telemetry.set_training(KEY, a_sight(a_record(1, TaskStatus(name="north"), late, misses=3)))
    states = values(telemetry, "fedtrain_round_participants")
    assert {name: n for name, n in states.items() if n} == {"state=Invited": 1, "state=Late": 1}
    assert values(telemetry, "fedtrain_round_quorum_misses") == {"": 3}
    failures = values(telemetry, "fedtrain_participant_attempt_failures")
    assert failures == {"participant=north": 0, "participant=south": 2}


def test_metrics_of_training_and_evaluation_have_different_roles(telemetry):
    record = a_record(
        1,
        accepted("north", metrics={"loss": 0.5}),
        evaluation=[TaskStatus(name="north", state="Reported", metrics={"loss": 0.25})],
    )
    telemetry.set_training(KEY, a_sight(record))
    assert values(telemetry, "fedtrain_participant_metric") == {
        "metric=loss,participant=north,role=train": 0.5,
        "metric=loss,participant=north,role=evaluate": 0.25,
    }


def test_a_training_whose_spec_cannot_be_read_still_has_its_phase(telemetry):
    telemetry.set_training(
        KEY, TrainingSnapshot(status=TrainingStatus(phase="Blocked", reason="InvalidSpec"))
    )
    assert values(telemetry, "fedtrain_training_phase")["phase=Blocked"] == 1
    assert values(telemetry, "fedtrain_training_rounds") == {}


def test_a_published_round_has_its_phases_and_what_was_not_training(telemetry):
    last = a_record(
        1,
        accepted("north", seconds=40.0),
        accepted("south", seconds=50.0),
        phase="Published",
        durations={"Preparing": 2, "Training": 60, "Aggregating": 8, "Suspended": 99},
        accelerators=Accelerators(held=400, used=300),
    )
    before = a_record(0, phase="Published", durations={"Evaluating": 7})
    telemetry.set_training(KEY, a_sight(before, last, a_record(2, TaskStatus(name="north"))))
    assert values(telemetry, "fedtrain_round_duration_seconds") == {
        "phase=Preparing": 2,
        "phase=Training": 60,
        "phase=Aggregating": 8,
        "phase=Suspended": 99,
        "phase=Evaluating": 7,
    }
    assert values(telemetry, "fedtrain_round_overhead_seconds") == {"": 20}
    used = values(telemetry, "fedtrain_round_accelerator_seconds")
    assert used == {"use=held": 400, "use=used": 300}


def test_a_round_trained_in_less_than_a_millisecond_was_all_overhead(telemetry):
    quick = accepted("north", seconds=0.0)
    telemetry.set_training(
        KEY, a_sight(a_record(1, quick, phase="Published", durations={"Training": 3}))
    )
    assert values(telemetry, "fedtrain_round_overhead_seconds") == {"": 3}


def test_a_round_has_a_start_while_it_is_in_progress(telemetry):
    telemetry.set_training(KEY, a_sight(a_record(1, started_at=NOW)))
    started = values(telemetry, "fedtrain_round_started_timestamp_seconds")
    assert started == {"": NOW.timestamp()}
    telemetry.set_training(KEY, a_sight(a_record(1, started_at=NOW, phase="Published")))
    assert values(telemetry, "fedtrain_round_started_timestamp_seconds") == {}


def test_lost_participants_are_counted_by_a_bounded_number_of_reasons(telemetry):
    lost = [
        TaskStatus(name=f"p{k}", state="Failed", reason=f"Word{k:02}", attempt=2) for k in range(30)
    ]
    late = TaskStatus(name="late", state="Late", reason="Late")
    more = TaskStatus(name="again", state="Late", reason="Late")
    telemetry.set_training(KEY, a_sight(a_record(1, *lost, late, more, TaskStatus(name="here"))))
    reasons = values(telemetry, "fedtrain_round_lost_participants")
    assert (len(reasons), reasons["reason=Late"], reasons["reason=Other"]) == (21, 2, 11)
    assert values(telemetry, "fedtrain_round_retries") == {"": 30}
    assert values(telemetry, "fedtrain_round_invited_participants") == {"": 33}


def test_norms_and_cosines_are_there_for_each_update_and_as_a_range(telemetry):
    measured = AggregationStats(
        bytes=300,
        norms=Range(least=1, median=2, most=9),
        cosines=Range(least=-0.5, median=0.7, most=0.9),
        exchange_free=10,
        exchange_size=100,
    )
    rejected = TaskStatus(name="east", state="Rejected", reason="NotFinite")
    north, south = accepted("north", norm=1.0, cosine=0.9), accepted("south", norm=9.0, cosine=-0.5)
    telemetry.set_training(KEY, a_sight(a_record(1, north, south, rejected, measured=measured)))
    norms = values(telemetry, "fedtrain_participant_update_norm")
    assert norms == {"participant=north": 1, "participant=south": 9}
    cosines = values(telemetry, "fedtrain_participant_update_cosine")
    assert cosines == {"participant=north": 0.9, "participant=south": -0.5}
    assert values(telemetry, "fedtrain_aggregation_update_norm") == {
        "of=least": 1,
        "of=median": 2,
        "of=most": 9,
    }
    verdicts = values(telemetry, "fedtrain_aggregation_updates")
    assert verdicts == {"verdict=accepted": 2, "verdict=rejected": 1}
    assert values(telemetry, "fedtrain_aggregation_update_bytes") == {"": 150}
    assert values(telemetry, "fedtrain_exchange_free_bytes") == {"": 10}


def show_tasks(telemetry: OperatorMetrics, *tasks: TaskActivity, **ends: datetime) -> None:
    telemetry.set_training(KEY, a_sight())
    telemetry.set_activity(KEY, Activity(updated_at=NOW, **ends).replace(tasks=list(tasks)))


def a_task(name: str = "north", **changes: object) -> TaskActivity:
    figures = {"step": 0, "total": 8, "loss": 0.5, "speed": 3, "unit": "Tokens", "gpu_memory": 64}
    times = {"ends_at": NOW.replace(minute=1), "advanced_at": NOW}
    task = TaskActivity(name=name, role="train", round=2, stage="Training", **figures, **times)
    return task.replace(**changes)


def test_a_task_has_a_series_for_each_figure_that_it_reports(telemetry):
    silent = TaskActivity(name="south", role="train", round=2, stage="Running")
    show_tasks(telemetry, a_task(), silent, round_ends_at=NOW, ends_at=NOW.replace(hour=1))
    north, now = "participant=north,role=train", NOW.timestamp()
    expected = {
        "task_stage": {
            f"{north},stage=Training": 1,
            "participant=south,role=train,stage=Running": 1,
        },
        "task_step": {north: 0},
        "task_steps": {north: 8},
        "task_loss": {north: 0.5},
        "task_speed": {f"{north},unit=Tokens": 3},
        "task_gpu_memory_bytes": {north: 64},
        "task_expected_end_timestamp_seconds": {north: now + 60},
        "task_advanced_timestamp_seconds": {north: now},
        "round_expected_end_timestamp_seconds": {"": now},
        "training_expected_end_timestamp_seconds": {"": now + 3600},
    }
    assert {name: values(telemetry, f"fedtrain_{name}") for name in expected} == expected


def test_each_of_a_thousand_participants_has_eight_series_for_its_newest_task(telemetry):
    tasks = [a_task(f"p{k}", round=n, step=n) for k in range(1000) for n in (2, 1)]
    show_tasks(telemetry, *tasks, a_task("", role="aggregate"))
    assert telemetry.render().count(b"\nfedtrain_task_") == 8000
    assert set(values(telemetry, "fedtrain_task_step").values()) == {2}


def test_missing_participants_are_named_with_their_reason(telemetry):
    record = a_record(
        2,
        TaskStatus(name="north", state="Running", reason="Uploading"),
        TaskStatus(name="south", state="Running", reason="SiteAway"),
        TaskStatus(name="east", state="Late"),
    )
    spec = record.spec.replace(quarantined={"west": 3}, spent=["hill"])
    telemetry.set_training(KEY, a_sight(record.replace(spec=spec)))
    assert set(values(telemetry, "fedtrain_participant_missing")) == {
        "participant=south,reason=SiteAway",
        "participant=east,reason=Late",
        "participant=west,reason=Quarantined",
        "participant=hill,reason=BudgetSpent",
    }


def test_baselines_never_compare_a_mean_with_a_total_over_all_records(telemetry):
    scores = {"initial": {"f1": 0.1, "loss": 3}, "together": {"f1": 0.8, "loss": 1}}
    baselines = Baselines(
        participants=[ParticipantScores(name="north", **scores)],
        mean=Scores(**scores),
        from_counts=Scores(initial={"f1": 0.2}, together={"f1": 0.7, "loss": 9}),
    )
    telemetry.set_training(KEY, a_sight(baselines=baselines))
    assert values(telemetry, "fedtrain_baseline_metric") == {
        "metric=f1,model=initial,total=over all records": 0.2,
        "metric=f1,model=together,total=over all records": 0.7,
        "metric=loss,model=initial,total=mean over participants": 3,
        "metric=loss,model=together,total=mean over participants": 1,
    }
    assert values(telemetry, "fedtrain_training_main_metric") == {"metric=f1": 1}
    telemetry.set_training(KEY, a_sight(baselines=baselines, score="loss=1"))
    assert values(telemetry, "fedtrain_participant_baseline_metric") == {
        "metric=loss,model=initial,participant=north": 3,
        "metric=loss,model=together,participant=north": 1,
    }


def test_local_noise_has_a_budget_from_the_start_and_no_second_total(telemetry):
    training = with_a_budget(a_cluster()).settle().training
    telemetry.set_training(KEY, TrainingSnapshot.from_training(training, ()))
    budget = values(telemetry, "fedtrain_training_epsilon_budget")
    assert budget == {"": training.spec.budget.epsilon}
    assert values(telemetry, "fedtrain_training_epsilon_second_total") == {}


@pytest.mark.parametrize(("hosted", "second"), [("a", [8.64]), ("acd", [8.64]), ("", [])])
def test_shared_noise_has_a_second_total_once_the_roster_is_known(
    telemetry, tmp_path, hosted, second
):
    training = Views(tmp_path, hosted, colluders=1, rounds=60).train().cluster.training
    telemetry.set_training(KEY, TrainingSnapshot.from_training(training, ()))
    found = values(telemetry, "fedtrain_training_epsilon_second_total").values()
    assert list(found) == pytest.approx(second, abs=0.01)  # as in docs/explanation/privacy.md


def test_one_scrape_of_a_new_operator_has_each_of_the_last_fifty_evaluations(telemetry):
    cluster = a_cluster(1, rounds=53, quorum={}, history=2, evaluation={"by": "Participants"})
    expected = {}
    while not cluster.settle().training.status.terminal:
        for task in cluster.active_tasks():
            cluster.succeed(task, metrics={"accuracy": (value := 0.2 + task.round / 100)})
            if task.round > 3:
                expected[f"metric=accuracy,round={task.round}"] = value
    stored = TrainingStatus.model_validate(cluster.training.status.to_dict())
    telemetry.set_training(KEY, TrainingSnapshot(status=stored))
    assert values(telemetry, "fedtrain_global_metric_by_round") == pytest.approx(expected)


def test_promtool_has_nothing_to_say_about_our_metrics(promtool, telemetry):
    measured = AggregationStats(bytes=1, seconds=1.0, peak_memory=1)
    record = a_record(1, accepted("north", samples=1, seconds=1.0, weight=1.0), measured=measured)
    telemetry.set_training(KEY, a_sight(record, round=1, metrics={"loss": 1.0}, evaluated_round=1))
    telemetry.observe_reconcile(0.1, "Conflict")
    telemetry.observe_request("GET", "jobs", "200", 0.01)
    telemetry.register_gauge("queue_depth", lambda: 1)
    result = subprocess.run(
        [promtool, "check", "metrics"], input=telemetry.render(), capture_output=True, timeout=30
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, b"", b"")


@pytest.mark.parametrize(("result", "number", "score"), [("Best", 2, 0.9), ("Last", 3, 0.5)])
def test_the_result_has_its_own_round_score_and_caveats(telemetry, result, number, score):
    training = finish_flawed(result=result).training
    telemetry.set_training(KEY, TrainingSnapshot.from_training(training, ()))
    assert values(telemetry, "fedtrain_result_round") == {"": number}
    assert values(telemetry, "fedtrain_result_metric") == {"metric=accuracy": score}
    assert values(telemetry, "fedtrain_global_metric") == {"metric=accuracy": 0.5}
    assert set(values(telemetry, "fedtrain_result_baseline_metric").values()) == {0.95, score}
    assert set(values(telemetry, "fedtrain_baseline_metric").values()) == {0.95, 0.5}
    assert values(telemetry, "fedtrain_result_caveat") == {
        "caveat=missing_evaluators": int(result == "Best"),
        "caveat=missing_updates": 0,
        "caveat=missing_at_end": 0,
        "caveat=worse_than_initial": 1,
        "caveat=worse_for_evaluators": 1 if result == "Best" else 2,
        "caveat=not_compared": 0,
        "caveat=truncated": 0,
    }


@pytest.mark.parametrize(
    ("is_recipe", "initial", "count"), [(True, 0.55, 0), (True, 0.95, 1), (False, 0.55, 1)]
)
def test_only_a_significant_fall_of_a_recipe_counts(telemetry, is_recipe, initial, count):
    recipe = {"recipe": {"name": "SFT", "data": {"files": ["a.jsonl"]}}} if is_recipe else {}
    models = {"initial": {"accuracy": initial}, "together": {"accuracy": 0.5}}
    row = ParticipantScores(name="north", **models, records=dict.fromkeys(models, 40))
    training = finish_flawed(result="Last").training
    status = training.status.replace(
        baselines=training.status.baselines.replace(participants=[row])
    )
    training = training.replace(spec=spec_with(**recipe), status=status)
    telemetry.set_training(KEY, TrainingSnapshot.from_training(training, ()))
    assert values(telemetry, "fedtrain_result_caveat")["caveat=worse_than_initial"] == count


def test_the_result_does_not_blink_while_the_newest_model_awaits_its_scores(telemetry):
    training = start_flawed(result="Last").in_round(3).training
    telemetry.set_training(KEY, TrainingSnapshot.from_training(training, ()))
    assert values(telemetry, "fedtrain_global_model_round") == {"": 2}
    assert values(telemetry, "fedtrain_result_round") == {"": 1}
    assert values(telemetry, "fedtrain_result_metric") == {"metric=accuracy": 0.6}
