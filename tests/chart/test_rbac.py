"""Tests that the chart gives the operator exactly the permissions that the operator uses."""

import pytest

from tests.support.chart.documents import only
from tests.support.chart.permissions import granted, used
from tests.support.controller import rbac


def test_the_role_grants_exactly_the_verbs_that_are_used(rendered):
    assert granted(only(rendered(), "Role")) == used(rbac.NAMESPACED + rbac.OPTIONAL)


def test_the_same_holds_for_a_whole_cluster(rendered):
    documents = rendered({"watch": {"clusterWide": True}})
    name = "fedtrain-system-fedtrain"
    assert granted(only(documents, "ClusterRole", name)) == used(rbac.NAMESPACED + rbac.OPTIONAL)
    assert only(documents, "ClusterRoleBinding", name)["roleRef"]["name"] == name
    roles = {d["metadata"]["name"]: d for d in documents if d["kind"] == "Role"}
    public = "fedtrain-installation"
    assert roles.keys() == {"fedtrain-lease", public}
    assert granted(roles[public]) == {("", "configmaps", "get", public)}


def test_the_operator_may_update_only_its_own_lease(rendered):
    role = only(rendered({"watch": {"namespace": "hospitals"}}), "Role", "fedtrain-lease")
    assert role["metadata"]["namespace"] == "fedtrain-system"
    group = "coordination.k8s.io"
    assert granted(role) == {
        (group, "leases", "create", ""),
        (group, "leases", "get", "fedtrain"),
        (group, "leases", "update", "fedtrain"),
    }
    assert {g[:3] for g in granted(role)} == {g[:3] for g in used(rbac.LEASES)}


def test_the_role_is_where_the_trainings_are(rendered):
    documents = rendered({"watch": {"namespace": "hospitals"}})
    for kind in ("Role", "RoleBinding"):
        assert only(documents, kind)["metadata"]["namespace"] == "hospitals"
    (subject,) = only(documents, "RoleBinding")["subjects"]
    assert (subject["name"], subject["namespace"]) == ("fedtrain", "fedtrain-system")


@pytest.mark.parametrize("everywhere", [False, True])
def test_no_wildcards_no_stored_secrets_no_escalation(rendered, everywhere):
    documents = rendered({"watch": {"clusterWide": everywhere}})
    for role in documents:
        for group, resource, verb, _ in granted(role) if "rules" in role else ():
            assert "*" not in (group, resource, verb)
            assert resource not in ("roles", "rolebindings", "serviceaccounts", "pods/exec")
            # The operator makes the keys of a served volume, but can read or change no Secret.
            assert resource != "secrets" or verb == "create"
            assert verb not in ("escalate", "bind", "impersonate")


def test_people_may_write_trainings_but_no_records(rendered):
    documents = rendered()
    edit = granted(only(documents, "ClusterRole", "fedtrain-system-fedtrain-edit"))
    assert {(resource, verb) for _, resource, verb, _ in edit} == {
        ("federatedtrainings", verb) for verb in ("create", "update", "patch", "delete")
    }
    view = granted(only(documents, "ClusterRole", "fedtrain-system-fedtrain-view"))
    assert {verb for _, _, verb, _ in view} == {"get", "list", "watch"}
