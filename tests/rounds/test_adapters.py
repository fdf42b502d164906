"""Tests the settings of LoRA adapters in the tasks of pods, and the mounts of the base model."""

import pytest

from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.resources import jobs, pod_env
from fedoperator.rounds.jobs.building import build_workload
from fedoperator.rounds.status.warnings import of_spec
from fedoperator.rounds.workloads import Workload
from fedoperator.verdicts import caveats, memorization, result
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

DIGEST = "sha256:" + "7" * 64
RECIPE = {
    "recipe": {"name": "SFT", "data": {"files": ["train.*"], "testFiles": ["test.*"]}},
    "model": {"init": {}, "base": {"claimName": "llama"}},
}
PARTICIPANTS = [
    {"name": "north", "adapterRank": 2},
    {"name": "south", "base": {"claimName": "southern-llama", "path": "v2"}},
    {"name": "west"},
]


def a_federation(**base: str) -> SimulatedCluster:
    """A training of LoRA adapters of rank 8. The participant north has an adapter of rank 2, and
    south has its own copy of the base model.
    """
    model = {"init": {}, "base": {"claimName": "llama", **base}}
    adapters = {"aggregation": "Product", "rank": 8}
    cluster = a_cluster(model=model, adapters=adapters, rounds=2)
    return cluster.edit_spec(participants=PARTICIPANTS)


def made(cluster: SimulatedCluster, role: Role) -> dict[str, Workload]:
    return {i.participant: w for i, w in cluster.workloads.items() if i.role is role}


def base_of(workload: Workload) -> tuple[dict, dict, str]:
    """(volume, mount, FEDTRAIN_BASE) for the base model in a participant's pod."""
    pod = jobs.build_job(workload, "controller")["spec"]["template"]["spec"]
    (volume,) = (v for v in pod["volumes"] if v["name"] == "base")
    (container,) = pod["containers"]
    (mount,) = (m for m in container["volumeMounts"] if m["name"] == "base")
    (folder,) = (e["value"] for e in container["env"] if e["name"] == "FEDTRAIN_BASE")
    return volume, mount, folder


def test_who_initialises_makes_the_global_adapter_and_each_trains_one_of_its_own_rank():
    cluster = a_federation().run_to_end()
    (init,) = made(cluster, Role.INIT).values()
    assert init.key.participant == "north"
    assert init.task.adapters == {"aggregation": "Product", "rank": 8}
    trained = made(cluster, Role.TRAIN)
    ranks = {name: workload.task.adapters["rank"] for name, workload in trained.items()}
    assert ranks == {"north": 2, "south": 8, "west": 8}
    (aggregation,) = made(cluster, Role.AGGREGATE).values()
    assert aggregation.task.adapters == {"aggregation": "Product", "ranks": {"north": 2}}


@pytest.mark.parametrize(
    ("north", "fields", "rank"),
    [
        ({}, {}, 2),
        ({"site": "north"}, {"pods": "Resident"}, 2),
        ({}, RECIPE, 8),
        ({"site": "north"}, RECIPE | {"pods": "Resident"}, 8),
        ({"adapterRank": 8}, {"pods": "Resident"}, 8),
        ({}, RECIPE | {"pods": "Resident"}, 2),
        ({"site": "north"}, {"exchange": {"size": "1Gi", "exclude": ["v.*"]}}, 2),
    ],
)
def test_an_evaluation_has_the_global_rank_or_a_warning(north, fields, rank):
    adapters = {"aggregation": "Product", "rank": 8}
    members = [PARTICIPANTS[0] | north]
    training = a_cluster(members, adapters=adapters, evaluation={}, **fields).training
    about = RoundSpec(training=training.name, round=1, generation=1, invited=["north"])
    rnd, status = FederatedRound(name="", spec=about), TaskStatus(name="north", attempt=1)
    assert build_workload(training, rnd, Role.EVALUATE, status).task.adapters["rank"] == rank
    warnings = of_spec.KINDS["ScoreSettings"](training.spec)
    assert any("adapterRank" in text for text in warnings) == (rank < 8)


def test_without_adapters_no_task_has_adapter_settings():
    cluster = a_cluster(rounds=1).run_to_end()
    for workload in cluster.workloads.values():
        assert getattr(workload.task, "adapters", None) is None
        assert "FEDTRAIN_BASE" not in pod_env.build_variables(workload, "/fedtrain")


def test_every_participant_sees_a_base_model_read_only_its_own_copy_if_it_has_one():
    cluster = a_federation().run_to_end()
    for role in (Role.INIT, Role.TRAIN):
        volume, mount, folder = base_of(made(cluster, role)["north"])
        assert volume["persistentVolumeClaim"] == {"claimName": "llama", "readOnly": True}
        assert mount == {"name": "base", "mountPath": "/fedtrain/base", "readOnly": True}
        assert folder == "/fedtrain/base"
    volume, _, folder = base_of(made(cluster, Role.TRAIN)["south"])
    assert volume["persistentVolumeClaim"]["claimName"] == "southern-llama"
    assert folder == "/fedtrain/base/v2"


def test_the_aggregator_sees_no_base_model():
    cluster = a_federation().run_to_end()
    for workload in made(cluster, Role.AGGREGATE).values():
        pod = jobs.build_job(workload, "controller")["spec"]["template"]["spec"]
        assert not [v for v in pod["volumes"] if v["name"] == "base"]


def test_a_digest_in_the_spec_is_passed_to_every_task():
    cluster = a_federation(digest=DIGEST).run_to_end()
    for role in (Role.INIT, Role.TRAIN):
        assert {w.task.base for w in made(cluster, role).values()} == {DIGEST}
    assert cluster.training.status.global_model.base_model == DIGEST


def test_a_digest_that_was_learned_is_recorded_with_every_model_from_then_on():
    cluster = a_federation().settle()
    while not cluster.active_tasks(Role.INIT):
        cluster.succeed_all()
    (init,) = cluster.active_tasks(Role.INIT)
    cluster.succeed(init, base_model=DIGEST)
    cluster.run_to_end()
    assert cluster.training.status.global_model.round == 2
    assert cluster.training.status.global_model.base_model == DIGEST
    assert cluster.round(0).status.global_model.base_model == DIGEST
    assert TrainingSpec.model_validate(cluster.training.spec.to_dict()) == cluster.training.spec


def test_an_invalid_digest_is_not_recorded():
    cluster = a_federation().settle()
    while not cluster.active_tasks(Role.INIT):
        cluster.succeed_all()
    cluster.succeed(cluster.active_tasks(Role.INIT)[0], base_model="<script>")
    cluster.settle()
    assert cluster.round(0).status.global_model.base_model is None


def test_how_far_off_the_products_are_stands_in_the_record():
    cluster = a_federation().in_round(1)
    cluster.succeed_all(Role.TRAIN)
    cluster.succeed(cluster.active_tasks(Role.AGGREGATE)[0], residual=0.25)
    cluster.settle()
    assert cluster.round(1).status.measured.residual == 0.25


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_the_caveat_follows_the_pods_that_ran_and_not_the_manifest(pods):
    adapters = {"aggregation": "Product", "rank": 8}
    fields = RECIPE | {"adapters": adapters, "evaluation": {}, "rounds": 1}
    build = a_resident_cluster if pods == "Resident" else a_cluster
    ran = build(PARTICIPANTS, **fields).run_to_end().training
    metrics = dict.fromkeys(memorization.BY_ROUND, 1.0)
    checked = [past.replace(metrics=metrics) for past in ran.status.evaluations]
    training = ran.replace(
        spec=ran.spec.replace(pods="Resident"), status=ran.status.replace(evaluations=checked)
    )
    found = caveats.list_caveats(result.find_result(training))
    for lines in (found, memorization.describe_rounds(training)):
        assert any("north" in line for line in lines) == (pods == "Resident")
