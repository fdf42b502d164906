"""Tests how fedtrain reports that a cluster lacks resources; the tests describe the cluster by
plain values.
"""

from decimal import Decimal
from typing import Any

import pytest

from fedoperator.api.field_types import parse_quantity
from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.cli.commands.plan import capacity, disks
from fedoperator.cli.commands.plan.capacity import ClusterCapacity
from fedoperator.client import changes
from fedoperator.forecast import estimate, file_sizes
from tests.support.rounds.simulator import a_training


def short(cluster: ClusterCapacity, **changes: Any) -> list[str]:
    spec: dict[str, Any] = {
        "rounds": 2,
        "trainer": {
            "image": "x",
            "command": ["train"],
            "resources": {"requests": {"cpu": "2", "memory": "4Gi"}},
        },
        "participants": [{"name": "a"}, {"name": "b"}],
        "exchange": {"claimName": "shared"},
    }
    training = Training(
        name="digits",
        namespace="default",
        uid="0",
        generation=1,
        spec=TrainingSpec.model_validate(spec | changes),
    )
    needs = estimate.build_forecast(training.spec, "digits", file_sizes.from_count(10**6))
    conflicts = disks.find_conflicts(training, needs, cluster.layout, BUILT_IN)
    return [*capacity.find_shortfalls(training, needs, cluster), *conflicts]


def node(**room: str) -> dict[str, Decimal]:
    return {name.replace("_", "/"): parse_quantity(amount) for name, amount in room.items()}


ENOUGH = node(cpu="8", memory="16Gi")


def test_a_cluster_with_everything_lacks_nothing() -> None:
    assert short(ClusterCapacity(nodes=(ENOUGH,), claims=frozenset({"shared"}))) == []


def test_a_list_without_permission_counts_as_enough() -> None:
    assert short(ClusterCapacity()) == []


def test_a_pod_that_fits_no_node_is_reported_with_the_resource() -> None:
    small = node(cpu="8", memory="2Gi")
    (a, b) = short(ClusterCapacity(nodes=(small, small)))
    assert a.startswith("no node has memory 4 GiB for a pod of a;")
    assert "a pod of b" in b


def test_devices_of_a_class_are_not_missed_on_the_nodes_which_never_list_them() -> None:
    limits = {"deviceclass.resource.kubernetes.io/gpu.nvidia.com": 4}
    trainer = {"image": "a", "command": ["train"], "resources": {"limits": limits}}
    assert short(ClusterCapacity(nodes=(ENOUGH,)), trainer=trainer) == []


def test_half_the_room_on_each_of_two_nodes_is_not_enough() -> None:
    lacking = short(
        ClusterCapacity(nodes=(node(cpu="8", memory="1Gi"), node(cpu="1", memory="8Gi")))
    )
    assert lacking[0].startswith("no node has cpu 2, memory 4 GiB for a pod of a")


def test_a_cluster_without_a_default_class_needs_one_named() -> None:
    size = {"exchange": {"size": "1Gi"}}
    told = "there is no default StorageClass; set exchange.storageClassName"
    claims: frozenset[str] = frozenset()
    assert short(ClusterCapacity(claims=claims, classes={"slow": False}), **size) == [told]
    assert short(ClusterCapacity(claims=claims, classes={"slow": True}), **size) == []
    made = frozenset({"digits-exchange"})
    assert short(ClusterCapacity(claims=made, classes={"slow": False}), **size) == []


DISK = {"size": "1Gi", "accessModes": ["ReadWriteOnce"]}


def two_nodes(cpu="8", provisioner="ebs.csi.aws.com", **claims):
    room = {"spec": {}, "status": {"allocatable": {"cpu": cpu, "memory": "64Gi"}}}
    nodes = [{"metadata": {"labels": {"pool": pool}}, **room} for pool in "ab"]
    layout = disks.Layout(nodes=nodes, claims=claims, provisioners={None: provisioner})
    return ClusterCapacity(layout=layout)


def test_a_class_of_disks_needs_read_write_once():
    (told,) = short(two_nodes(), exchange={"size": "1Gi", "access": "Mounted"})
    assert told.startswith("exchange.accessModes: ebs.csi.aws.com")
    assert short(two_nodes(), exchange=DISK) == []
    assert short(two_nodes(provisioner="openebs.io/nfsrwx"), exchange={"size": "1Gi"}) == []


@pytest.mark.parametrize(
    ("provisioner", "modes", "is_unknown"),
    [
        ("example.com/own", ["ReadWriteMany"], True),
        ("example.com/own", ["ReadWriteOnce"], False),
        ("efs.csi.aws.com", ["ReadWriteMany"], False),
        ("ebs.csi.aws.com", ["ReadWriteMany"], False),
    ],
)
def test_read_write_many_on_an_unknown_class_is_called_unchecked(provisioner, modes, is_unknown):
    training = a_training(exchange={"size": "1Gi", "accessModes": modes})
    remarks = list(disks.list_unchecked(training, two_nodes(provisioner=provisioner).layout))
    assert [provisioner in one for one in remarks] == [True] * is_unknown


@pytest.mark.parametrize(("pods", "advice"), [("PerRound", "take turns"), ("Resident", "PerRound")])
def test_a_training_that_outgrows_the_node_of_its_disk_is_reported(pods, advice):
    (told,) = short(two_nodes(cpu="3"), exchange=DISK, pods=pods)
    assert all(word in told for word in ("digits-exchange", "cpu", advice, "exchange.accessModes"))
    assert short(two_nodes(cpu="3", provisioner="nfs.csi.k8s.io"), exchange=DISK, pods=pods) == []


def test_participants_that_need_different_nodes_cannot_share_a_disk():
    apart = [{"name": pool, "trainer": {"nodeSelector": {"pool": pool}}} for pool in "ab"]
    (told,) = short(two_nodes(), exchange=DISK, participants=apart)
    assert "trainer.nodeSelector" in told


def test_a_participant_with_several_nodes_cannot_have_its_scratch_on_a_disk():
    own = {"metadata": {"name": "own"}, "spec": {"accessModes": ["ReadWriteOnce"]}}
    wide = [{"name": "a", "scratch": {"claimName": "own"}, "trainer": {"nodes": 2}}]
    (told,) = short(two_nodes(cpu="3", own=own), participants=wide)
    assert all(word in told for word in ("claim own", "trainer.nodes", "ReadWriteMany"))


def test_a_missing_identity_is_reported():
    signing = [{"name": name, "identity": {"secretName": f"{name}-keys"}} for name in "ab"]
    cluster = ClusterCapacity(secrets=frozenset({"a-keys"}))
    (told,) = short(cluster, participants=signing, privacy={"roster": "0" * 32})
    assert told.startswith("the Secret b-keys does not exist (identity of b)")


def test_a_missing_service_account_is_reported():
    own = [{"name": name, "trainer": {"serviceAccountName": name}} for name in "ab"]
    (told,) = short(ClusterCapacity(accounts=frozenset("a")), participants=own)
    assert told.startswith("ServiceAccount b does not exist")


def test_a_used_up_quota_is_reported() -> None:
    quota = ("team", node(**{"requests.cpu": "10"}), node(**{"requests.cpu": "7"}))
    (told,) = short(ClusterCapacity(quotas=(quota,)))
    assert told.startswith("quota team has 3 requests.cpu left, but 4 are needed")


LIMITED = {"requests": {"cpu": "2"}, "limits": {"cpu": "4", "memory": "8Gi"}}


def limited(**changes: Any) -> dict[str, Any]:
    """A training in which all pods have limits, including the pods of fedtrain's own roles."""
    own = {"limits": {"cpu": "1", "memory": "1Gi"}}
    trainer = {"image": "x", "command": ["train"], "resources": LIMITED}
    return {"trainer": trainer, "aggregation": {"resources": own}, **changes}


@pytest.mark.parametrize(
    ("counted", "held"),
    [
        ("requests.cpu", "4"),
        ("cpu", "4"),
        ("limits.cpu", "8"),
        ("requests.memory", "16 GiB"),  # a container's limit is also its default request
        ("limits.memory", "16 GiB"),
    ],
)
def test_a_quota_counts_requests_and_limits_separately(counted: str, held: str) -> None:
    def told(hard: str) -> list[str]:
        return short(
            ClusterCapacity(quotas=(("team", node(**{counted: hard}), node()),)), **limited()
        )

    (sentence,) = told("1")
    assert f" {counted} left, but {held} are needed" in sentence
    assert told("100Gi") == []


def test_a_quota_of_limits_refuses_pods_that_have_none() -> None:
    quota = ("team", node(**{"limits.cpu": "100"}), node())
    (told,) = short(ClusterCapacity(quotas=(quota,)))
    assert told == (
        "quota team requires limits.cpu, which the pods of the role prepare, a, b and "
        "1 more do not set; set it in aggregation.resources and trainer.resources"
    )
    assert short(ClusterCapacity(quotas=(quota,)), **limited()) == []
    assert short(ClusterCapacity(quotas=(quota,), defaults=node(**{"limits.cpu": "1"}))) == []
    assert short(ClusterCapacity(quotas=(quota,), defaults=None)) == [], "nobody knows"


def test_a_quota_of_jobs_counts_finished_jobs_too() -> None:
    quota = ("team", node(**{"count/jobs.batch": "4"}), node())
    (told,) = short(ClusterCapacity(quotas=(quota,)))
    assert told.startswith("quota team has 4 count/jobs.batch left, but ")


def test_changes_compare_named_entries_by_name() -> None:
    old = {"participants": [{"name": "a"}, {"name": "b", "nodes": 1}], "seed": 1, "stop": None}
    new = {"participants": [{"name": "b", "nodes": 2}, {"name": "c"}], "seed": True}
    told = [changes.format_change(*change) for change in changes.diff(old, new)]
    assert told == [
        'spec.participants[a]: removed (was {"name": "a"})',
        "spec.participants[b].nodes: 1 → 2",
        'spec.participants[c]: set to {"name": "c"}',
        "spec.seed: 1 → true",
    ]
