"""Tests the choice of nodes in situations that a played cluster cannot bring about reliably."""

import pytest

from fedoperator.resources import placement, volume_conflicts
from fedoperator.rounds.observed import Problem


def a_waiting_pod(name, node):
    volumes = [{"persistentVolumeClaim": {"claimName": claim}} for claim in ("exchange", "base")]
    return {
        "metadata": {"name": name, "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"nodeName": node, "volumes": volumes},
        "status": {"phase": "Pending"},
    }


def test_of_two_pods_that_each_got_one_of_two_disks_exactly_one_yields():
    south, north = pods = [a_waiting_pod("south", "b"), a_waiting_pod("north", "a")]
    assert volume_conflicts.find_attachments(north, ["base"], pods) == {}
    assert volume_conflicts.find_attachments(south, ["exchange"], pods) == {"exchange": "a"}


def test_a_volume_is_bound_where_at_least_one_trainer_can_run():
    pod = {"nodeSelector": {"pool": "system"}}
    placement.follow_trainers(pod, [{"nodeSelector": {"pool": pool}} for pool in "ab"])
    placement.require_nodes(pod, ["n1"])
    assert "nodeSelector" not in pod
    required = pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    terms = required["nodeSelectorTerms"]
    found = [(t["matchExpressions"][0]["values"], t["matchFields"][0]["values"]) for t in terms]
    assert found == [(["a"], ["n1"]), (["b"], ["n1"])]


@pytest.mark.parametrize("claims", [[], [{"name": "gpus", "resourceClaimTemplateName": "four"}]])
def test_the_pod_that_binds_the_disk_prefers_the_nodes_of_claimed_gpus(claims):
    pod = {}
    placement.follow_trainers(pod, [{"containers": [{}], "resourceClaims": claims}])
    assert ("nvidia.com/gpu.present" in str(pod.get("affinity"))) == bool(claims)


@pytest.mark.parametrize("limits", [{}, {"nvidia.com/gpu": 1}])
def test_the_outputs_node_counts_less_than_the_datas_and_only_with_the_trainers_gpus(limits):
    pod = {}
    placement.prefer_nodes(pod, ["a"])
    placement.prefer_output_node(pod, "b", [{"containers": [{"resources": {"limits": limits}}]}])
    ((data, *output),) = pod["affinity"]["nodeAffinity"].values()
    assert 0 < sum(term["weight"] for term in output) < data["weight"]
    assert {"matchExpressions" in term["preference"] for term in output} == {bool(limits)}


@pytest.mark.parametrize(
    ("nodes", "other", "reason"),
    [
        ("ab", "had untolerated taint", "VolumeNodeConflict"),
        ("ab", "Insufficient memory", "Unschedulable"),
        ("aa", "were unschedulable", "Unschedulable"),
        ("a", "were unschedulable", "Unschedulable"),
    ],
)
def test_only_volumes_on_different_nodes_are_a_conflict_for_the_output(nodes, other, reason):
    single = [
        {
            "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": node}},
            "spec": {"volumeName": name},
        }
        for name, node in zip(("models", "exchange"), nodes, strict=False)
    ]
    pod = {"metadata": {"labels": {"fedtrain.dev/role": "output"}}, "spec": {}}
    text = f"0/3 nodes are available: 1 {other}, 2 node(s) had volume node affinity conflict"
    problem = Problem(reason="Unschedulable", message=text)
    found = volume_conflicts.explain_unschedulable(problem, pod, single, [])
    assert (found.reason, "spec.output.claimName" in found.message) == (reason, True)


@pytest.mark.parametrize(("role", "is_advised"), [("train", True), ("prepare", False)])
def test_a_hub_that_cannot_reach_its_disk_is_not_told_to_serve_it(role, is_advised):
    about = {"name": "a-exchange", "labels": {"fedtrain.dev/training": "a"}}
    claim = {"metadata": about, "spec": {"volumeName": "disk"}}
    pod = {"metadata": {"labels": {"fedtrain.dev/role": role}}, "spec": {}}
    text = "0/2 nodes are available: 1 node(s) didn't match PersistentVolume's node affinity"
    problem = Problem(reason="Unschedulable", message=text)
    found = volume_conflicts.explain_unschedulable(problem, pod, [claim], [])
    assert found.reason == "VolumeNodeConflict"
    assert ("exchange.access: Served" in found.message) == is_advised
