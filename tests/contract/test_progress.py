"""A record of progress is read without trust, and one gate decides what of it leaves."""

import json
from dataclasses import replace

import pytest

from fedtrain.contract import (
    PROGRESS_LIMIT,
    ParticipantTask,
    ProgressRecord,
    Role,
    Stage,
    restrict_progress,
)

TASK = ParticipantTask(
    role=Role.TRAIN, training="t", uid="u", round=3, participant="north", attempt=1, output=""
)
FULL = ProgressRecord(
    uid="u",
    task="train/3/north/1",
    stage=Stage.TRAINING,
    step=5,
    total=20,
    loss=0.25,
    speed=1500.0,
    unit="Tokens",
    gpu_memory=2**30,
    seconds_left=30.0,
    seconds_idle=0.5,
)
BUDGET = {"epsilon": 3.0, "delta": 1e-5, "rounds": 3}


def test_a_record_survives_its_json_and_ages():
    assert ProgressRecord.from_json(FULL.to_json()) == FULL
    assert FULL.after(40) == replace(FULL, seconds_left=0.0, seconds_idle=40.5)


@pytest.mark.parametrize("value", [float("nan"), float("inf"), 10**400, -1e31, "7", True, [1], {}])
@pytest.mark.parametrize("name", ["step", "total", "loss", "speed", "gpu_memory", "seconds_left"])
def test_a_number_that_makes_no_sense_is_left_out(name, value):
    read = ProgressRecord.from_json(json.dumps(FULL.to_document() | {name: value}))
    assert getattr(read, name) is None
    assert read.stage is Stage.TRAINING


def test_no_text_of_a_script_gets_into_a_record():
    words = {"stage": ["Ann Lee"], "unit": {"Ann Lee": 1}, "note": "Ann Lee", "loss": 0.123456789}
    read = ProgressRecord.from_document(FULL.to_document() | words)
    assert read == replace(FULL, stage=Stage.RUNNING, unit=None, speed=None, loss=0.1235)


def test_a_total_that_the_steps_have_passed_is_left_out():
    assert ProgressRecord.from_document(FULL.to_document() | {"step": 21}).total is None


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "{}",
        '{"uid": "u", "task": "x"}',
        "[" * 1000,
        FULL.to_json() + " " * PROGRESS_LIMIT,
    ],
    ids=range(6),
)
def test_what_is_not_a_record_is_refused(text):
    with pytest.raises(ValueError):  # noqa: PT011 - each has a message of its own
        ProgressRecord.from_json(text)


@pytest.mark.promise
@pytest.mark.parametrize("role", list(Role))
def test_with_a_budget_the_gate_passes_nothing_of_a_record(role):
    task = replace(TASK, role=role, budget=BUDGET)
    passed = restrict_progress(FULL, task).to_document()
    assert passed == {"uid": "u", "task": f"{role}/3/north/1", "stage": "Running"}


@pytest.mark.promise
def test_the_loss_leaves_only_with_an_update_that_the_coordinator_can_read():
    without = replace(FULL, loss=None)
    assert restrict_progress(FULL, TASK) == FULL
    assert restrict_progress(FULL, replace(TASK, sealing={"parties": 3})) == without
    assert restrict_progress(FULL, TASK, allows_loss=False) == without
    assert restrict_progress(FULL, replace(TASK, role=Role.ALONE)).loss is None


def test_a_record_cannot_speak_of_another_task():
    assert restrict_progress(replace(FULL, uid="v", task="train/3/south/1"), TASK) == FULL
