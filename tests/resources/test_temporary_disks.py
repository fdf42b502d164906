"""A pod without scratch asks for a disk only if its copy is large, and gives it back."""

from dataclasses import replace

import pytest

from fedoperator.resources import claims, job_status, jobs, refusals
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import a_training

GIB = 2**30
EXCHANGE = {"spec": {"storageClassName": "disk", "resources": {"requests": {"storage": "100Gi"}}}}


class Disks(ResidentCluster):
    """Lets the product build each Job, and read from it whether it has a disk."""

    def build_job(self, key):
        workload = replace(self.workloads[key], claims={"digits-exchange": EXCHANGE})
        job = jobs.build_job(workload, "controller")
        jobs.strip_large_fields(job)
        job["metadata"] |= {"uid": "1", "creationTimestamp": self.now.isoformat()}
        return job

    def _create(self, workload):
        super()._create(workload)
        has_disk = job_status.read_job(self.build_job(workload.key)).has_disk
        self.jobs[workload.key] = replace(self.jobs[workload.key], has_disk=has_disk)

    def list_disks(self):
        volumes = (one for key in self.jobs for one in claims.list_temporary(self.build_job(key)))
        templates = (one["ephemeral"]["volumeClaimTemplate"] for one in volumes)
        return [claims.get_size(template) / GIB for template in templates]


def start(model_bytes, members=2, **spec):
    exchange = {"size": "100Gi", "access": "Served"}
    training = a_training(members, exchange=exchange, **spec)
    return Disks(training=training, model_bytes=model_bytes).in_round(1)


@pytest.mark.parametrize(("model_bytes", "disks"), [(10**8, []), (2 * GIB, [11, 11])])
def test_a_disk_fits_the_model_and_not_the_exchange_volume(model_bytes, disks):
    cluster = start(model_bytes)
    assert cluster.list_disks() == disks
    assert cluster.in_round(3).list_disks() == disks


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_no_disk_is_left_after_twenty_members_have_succeeded(pods):
    cluster = start(2 * GIB, 20, rounds=2, pods=pods, evaluation={"by": "Participants"})
    cluster.crash(cluster.task("north"))
    cluster.settle().advance_time(minutes=1)
    cluster.run_to_end().advance_time(minutes=2)
    assert cluster.settle().list_disks() == []


@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_only_the_last_failure_keeps_its_disk_until_the_member_succeeds(pods):
    cluster = start(2 * GIB, pods=pods).in_round(2)
    for _ in range(2):
        cluster.mark_ready(failed := cluster.task("north"))
        job = cluster.job_for(failed)
        cluster.settle().crash(failed)
        cluster.settle().advance_time(minutes=1)
        ended = [key for key, one in cluster.settle().jobs.items() if one.finished and one.has_disk]
        assert ended == [job]
    cluster.succeed_all(Role.TRAIN)
    assert job not in cluster.jobs


def test_a_member_that_was_lost_for_a_round_gives_its_disk_back_after_the_next():
    cluster = start(2 * GIB, 3, rounds=2, retries=0, quorum={"minimum": 2})
    cluster.mark_ready(failed := cluster.task("north"))
    cluster.settle().crash(failed)
    cluster.settle().run_to_end().settle()
    assert cluster.training.status.phase == "Succeeded"
    assert cluster.list_disks() == []


def test_a_quota_that_refuses_the_disk_is_named():
    cause = "exceeded quota: disks, requested: requests.storage=11Gi"
    message = f'ephemeral volume copy: create PVC a-copy: "a-copy" is forbidden: {cause}'
    event = {"reason": "FailedBinding", "message": message, "lastTimestamp": "2027-01-01T00:00:00Z"}
    assert f"is refused: {cause}; raise" in refusals.explain_temporary_disk([event]).message
    assert refusals.explain_temporary_disk([event | {"reason": "Scheduled"}]) is None
