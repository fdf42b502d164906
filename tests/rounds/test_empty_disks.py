"""Every Job that ends early for an empty disk is made again, as the same attempt."""

import pytest

from fedoperator.rounds.observed import PREPARING_VOLUME
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


@pytest.mark.parametrize(
    "role", [Role.PREPARE, Role.INIT, Role.TRAIN, Role.AGGREGATE, Role.ALONE, Role.OUTPUT]
)
def test_a_training_succeeds_although_each_job_of_a_role_finds_an_empty_disk(role):
    evaluation = {"baselines": ["Alone"]}
    cluster = a_cluster(rounds=1, evaluation=evaluation, output={"claimName": "models"})
    rounds = set()
    for _ in range(20):
        for key in cluster.settle().active_tasks(role):
            first = cluster.jobs[key].uid
            cluster.fail_to_start(key, PREPARING_VOLUME)
            assert cluster.settle().jobs[key].uid != first
            rounds.add(key.round)
        cluster.succeed_all()
    assert cluster.training.status.phase == "Succeeded"
    assert len(rounds) == (2 if role is Role.OUTPUT else 1)  # the output is also checked in round 0
