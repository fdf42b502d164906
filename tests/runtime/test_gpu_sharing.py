"""Tests which GPUs a workload gets on one machine, and when it waits for them."""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api.recipe import build_command
from fedoperator.api.trainer import TrainerFields
from fedoperator.rounds.decide import decide
from fedoperator.rounds.jobs.building import build_workload, strip_script
from fedoperator.rounds.observed import Failure
from fedoperator.runtime import gpu_discovery, gpu_sharing
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.gpu_sharing import Grant, Use, build_request, choose_cards
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import Role
from tests.support.resources.jobs import workloads_of
from tests.support.rounds.simulator import a_cluster

RECIPE = build_command("SFT")
SCRIPT = ["torchrun", "train.py"]


def describe(gpus: int = 0, command: list[str] = SCRIPT, **fields) -> dict:
    limits = {"resources": {"limits": {"nvidia.com/gpu": gpus}}} if gpus else {}
    return {"image": "i", "command": command, **limits, **fields}


def a_trainer(gpus: int = 0, command: list[str] = SCRIPT, **fields) -> TrainerFields:
    return TrainerFields.model_validate(describe(gpus, command, **fields))


def show_nodes(trainer: TrainerFields | None, gpus: str, *held: Grant) -> list[dict[str, str]]:
    request = build_request("north", trainer, len(gpus))
    grant = choose_cards(request, "north", gpus, held)
    assert grant is not None
    return [gpu_sharing.build_environment(request, grant, gpus, n) for n in range(request.nodes)]


@pytest.mark.parametrize(
    ("text", "gpus"),
    [
        ("", ()),
        ("-1", ()),
        ("NoDevFiles", ()),
        ("2, 0,2", ("2", "0")),
        ("0,-1,1", ("0",)),
        ("GPU-8932f937,MIG-GPU-89/1/0", ("GPU-8932f937", "MIG-GPU-89/1/0")),
    ],
)
def test_the_variable_names_the_machines_gpus(monkeypatch, text: str, gpus: tuple[str, ...]):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", text)
    assert gpu_discovery.find_gpus() == gpus


def test_each_node_sees_only_its_own_cards():
    assert show_nodes(a_trainer(2, nodes=2), "01234", Grant(owner="south", cards=("1",))) == [
        {"CUDA_VISIBLE_DEVICES": "0,2", "FEDTRAIN_GPUS": "2"},
        {"CUDA_VISIBLE_DEVICES": "3,4", "FEDTRAIN_GPUS": "2"},
    ]


def test_a_script_that_asks_for_nothing_sees_all_cards_with_the_least_busy_first():
    held = [Grant(owner=name, cards=(card,)) for name, card in zip("abcd", "0012", strict=True)]
    assert show_nodes(a_trainer(nodes=2), "012", *held) == [
        {"CUDA_VISIBLE_DEVICES": "1,0,2"},
        {"CUDA_VISIBLE_DEVICES": "2,0,1"},
    ]


def test_a_script_that_asks_for_nothing_waits_only_for_its_own_participant_or_an_exclusive_card():
    request = build_request("north", a_trainer(), 1)
    other = Grant(owner="south", cards=("0",))
    assert choose_cards(request, "north", "0", [other]) is not None
    assert choose_cards(request, "south", "0", [other]) is None
    assert choose_cards(request, "north", "0", [replace(other, is_exclusive=True)]) is None


def test_a_recipe_gets_a_card_of_its_own_without_asking_but_may_still_use_the_cpu():
    trainer, other = a_trainer(command=RECIPE), Grant(owner="south", cards=("0",))
    assert show_nodes(trainer, "01", other) == [{"CUDA_VISIBLE_DEVICES": "1"}]
    assert choose_cards(build_request("north", trainer, 1), "north", "0", [other]) is None


def test_a_recipe_shrinks_to_the_machine_with_a_warning():
    trainer = a_trainer(8, RECIPE, nodes=2)
    request = build_request("north", trainer, 2)
    assert (request.trainer.nodes, request.trainer.processes_per_node) == (1, 2)
    assert request.warning
    assert show_nodes(trainer, "01") == [{"CUDA_VISIBLE_DEVICES": "0,1", "FEDTRAIN_GPUS": "2"}]


def test_a_script_with_more_ranks_than_cards_keeps_its_ranks_on_the_cpu():
    trainer = a_trainer(nodes=2, processesPerNode=2)
    request = build_request("north", trainer, 3)
    assert request.trainer == trainer
    assert "on the CPU" in request.warning
    assert show_nodes(trainer, "012") == [{"CUDA_VISIBLE_DEVICES": ""}]


def test_cards_that_the_trainer_names_itself_stay_as_they_are_and_count_as_busy():
    trainer = a_trainer(1, env=[{"name": "CUDA_VISIBLE_DEVICES", "value": "0"}])
    assert "CUDA_VISIBLE_DEVICES" not in show_nodes(trainer, "01")[0]
    grant = choose_cards(build_request("south", trainer, 2), "south", "01", [])
    assert show_nodes(a_trainer(1), "01", grant)[0]["CUDA_VISIBLE_DEVICES"] == "1"


@pytest.mark.parametrize(
    ("asked", "cards", "required"), [(2, "0,1", "2"), (2, "1", "1"), (0, "0", None), (1, "", None)]
)
def test_a_trainer_that_asks_for_gpus_must_see_those_that_it_names(asked, cards, required):
    trainer = a_trainer(asked, RECIPE, env=[{"name": "CUDA_VISIBLE_DEVICES", "value": cards}])
    assert show_nodes(trainer, "01")[0].get("FEDTRAIN_GPUS") == required


def test_naming_a_card_does_not_hide_that_the_machine_has_none():
    trainer = a_trainer(1, env=[{"name": "CUDA_VISIBLE_DEVICES", "value": "0"}])
    assert "on the CPU" in build_request("north", trainer, 0).warning
    assert show_nodes(trainer, "") == [{}]


def test_amd_cards_which_are_not_detected_stay_visible_as_the_warning_says():
    trainer = a_trainer(0, RECIPE, resources={"limits": {"amd.com/gpu": 2}})
    request = build_request("north", trainer, 0)
    assert (request.trainer, show_nodes(trainer, "")) == (trainer, [{}])
    assert "AMD" in request.warning


def test_aggregators_and_key_holders_see_no_gpu():
    work = workloads_of(a_cluster(rounds=1).edit_spec(trainer=describe(1)))
    train, busy = work[Role.TRAIN], Grant(owner="north", cards=("0",), is_exclusive=True)
    opener = strip_script(replace(train, key=replace(train.key, role=Role.OPEN)))
    for workload in (work[Role.AGGREGATE], opener):
        assert show_nodes(workload.trainer, "0", busy) == [{"CUDA_VISIBLE_DEVICES": ""}]


def test_a_machine_without_gpus_changes_no_variable():
    for trainer in (None, a_trainer(), a_trainer(8), a_trainer(8, RECIPE)):
        assert show_nodes(trainer, "") == [{}]


@given(
    st.integers(1, 6),
    st.lists(st.tuples(st.integers(0, 3), st.sampled_from([SCRIPT, RECIPE]), st.integers(1, 2))),
)
def test_no_card_is_shared_while_another_is_idle(count: int, trainers):
    gpus, held = [str(index) for index in range(count)], []
    for index, (asked, command, nodes) in enumerate(trainers):
        request = build_request("p", a_trainer(asked, command, nodes=nodes), count)
        assert choose_cards(request, "p", gpus, []) is not None, "it would wait forever"
        if (grant := choose_cards(request, str(index), gpus, held)) is not None:
            assert grant.is_exclusive == (request.use is Use.EXCLUSIVE)
            held.append(grant)
    used = [card for grant in held for card in grant.cards]
    assert len(used) == len(set(used)) or set(used) == set(gpus)
    assert all(used.count(card) == 1 for one in held if one.is_exclusive for card in one.cards)


@pytest.mark.parametrize(
    ("asked", "available", "takes_turns"),
    [(1, 2, True), (1, 3, False), (1, 0, False), (0, 1, False)],
)
def test_resident_participants_take_turns_if_their_cards_are_too_few(asked, available, takes_turns):
    spec = a_cluster(participants=3, pods="Resident", trainer=describe(asked)).training.spec
    requests = [
        gpu_sharing.build_request(one.name, spec.trainer_for(one), available)
        for one in spec.parties
    ]
    assert gpu_sharing.must_take_turns(requests, "012"[:available]) == takes_turns


def an_executor(folder: Path) -> Executor:
    RunDir(folder).children.mkdir()
    machine = Machine(folder=RunDir(folder), scripts=folder, claims={}, gpus=("0",))
    return Executor(machine.folder, machine, jobs=1)


def test_a_task_that_can_never_fit_fails_instead_of_waiting(tmp_path: Path):
    executor = an_executor(tmp_path)
    executor.create(workloads_of(a_cluster(rounds=1).edit_spec(trainer=describe(2)))[Role.TRAIN])
    (status,) = executor.observe().workloads
    assert (status.failure, status.problem.reason) == (Failure.DATA, "GPUsMissing")
    assert executor.is_idle


def test_a_site_leaves_out_an_unusable_card_and_keeps_one_thread(tmp_path: Path, monkeypatch):
    executor, lines, started = an_executor(tmp_path), [], []
    card = gpu_discovery.Card(name="0", problem="it is too old")
    executor.machine = replace(executor.machine, inspected=(card,), runs_whole_training=False)
    executor.warn = lines.append

    def refuse(command, marker):
        started.append(command.environment)
        raise OSError

    monkeypatch.setattr("fedoperator.runtime.processes.start", refuse)
    trainer = a_trainer(command=RECIPE, resources={"requests": {"cpu": 8}})
    executor.create(replace(workloads_of(a_cluster(rounds=1))[Role.TRAIN], trainer=trainer))
    executor.poll()
    assert started[0]["CUDA_VISIBLE_DEVICES"] == ""
    assert "FEDTRAIN_THREADS" not in started[0]
    assert card.problem in lines[0]


def test_residents_take_turns_if_one_could_take_the_only_card_that_suits_another():
    request = build_request("north", a_trainer(command=RECIPE), 2)
    first, second = (replace(request, allowed=(card,)) for card in "01")
    assert gpu_sharing.must_take_turns([request, first], "01")
    assert not gpu_sharing.must_take_turns([second, first], "01")


def test_a_participant_that_waits_for_its_turn_is_not_late(tmp_path: Path):
    cluster = a_cluster(quorum={"minimum": 2, "deadline": "10m"}).in_round(1)
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    record, executor = cluster.round(), an_executor(tmp_path)
    north = cluster.participant("north")
    executor.create(build_workload(cluster.training, record, Role.TRAIN, north))
    later = record.status.quorum_at + timedelta(hours=1)
    plan = decide(cluster.training, [record], executor.observe(), later)
    assert plan.status.phase == cluster.training.status.phase
    assert not plan.delete
    assert all(task.state != "Late" for one in plan.rounds for task in one.status.participants)


def test_only_the_resources_without_an_effect_are_called_ignored(tmp_path: Path):
    machine = Machine(folder=RunDir(tmp_path), scripts=tmp_path, claims={})
    trainer = describe(1, image="none")
    assert not list(machine.find_warnings(a_cluster(trainer=trainer).training.spec))
    trainer["resources"]["limits"]["memory"] = "1Gi"
    (warning,) = machine.find_warnings(a_cluster(trainer=trainer).training.spec)
    assert warning.endswith(": memory in trainer.resources")
