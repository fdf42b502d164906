"""The operator checks its permissions, and reports missing permissions before it needs them."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from fedoperator.controller import rbac_check
from fedoperator.controller.rbac_check import (
    LEASE_PERMISSIONS,
    REQUIRED,
    RbacCheck,
    missing_permissions,
)
from fedoperator.kube import errors
from tests.support.controller import rbac

ALL = rbac.rules(rbac.NAMESPACED)
OF_ONE_LEASE = [
    {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["create"]},
    {
        "apiGroups": ["coordination.k8s.io"],
        "resources": ["leases"],
        "resourceNames": ["fedtrain"],
        "verbs": ["get", "update"],
    },
]


def test_the_permissions_of_the_chart_are_enough():
    assert list(missing_permissions(REQUIRED, ALL)) == []
    assert list(missing_permissions(LEASE_PERMISSIONS, OF_ONE_LEASE, name="fedtrain")) == []


@pytest.mark.parametrize("missing", range(len(REQUIRED)))
def test_every_rule_is_needed(missing):
    group, resource, verbs = REQUIRED[missing]
    left = ALL[:missing] + ALL[missing + 1 :]
    (told,) = missing_permissions(REQUIRED, left)
    words = told.replace(",", "").replace(" and ", " ")
    assert words == f"{verbs} {resource}{group and f'.{group}'}"


def test_a_single_missing_verb_is_named():
    jobs = {"apiGroups": ["batch"], "resources": ["jobs"], "verbs": ["get", "list", "watch"]}
    left = [rule for rule in ALL if rule["resources"] != ["jobs"]]
    assert list(missing_permissions(REQUIRED, [*left, jobs])) == ["create and delete jobs.batch"]


@pytest.mark.parametrize(
    "wide",
    [
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]},
        {"apiGroups": ["", "batch", "fedtrain.dev", "networking.k8s.io"]}
        | {"resources": ["*", "*/status"], "verbs": ["*"]},
    ],
)
def test_wildcards_allow_what_they_say(wide):
    assert list(missing_permissions(REQUIRED, [wide])) == []


def test_a_rule_for_certain_objects_does_not_allow_others():
    named = [rule | {"resourceNames": ["digits"]} for rule in ALL]
    assert len(list(missing_permissions(REQUIRED, named))) == len(REQUIRED)
    others = [rule | {"resourceNames": ["another"]} for rule in OF_ONE_LEASE]
    assert list(missing_permissions(LEASE_PERMISSIONS, others, name="fedtrain")) == [
        "get, create and update leases.coordination.k8s.io"
    ]


def test_rules_that_the_server_does_not_know_all_of_prove_nothing():
    assert list(missing_permissions(REQUIRED, None)) == []


async def after_one_question(answer, watched="hospitals") -> tuple[RbacCheck, list[str]]:
    """Check the operator's permissions once; return the `RbacCheck`, and the namespaces for which
    the operator asked the API server.

    answer: a function that returns the status of the API server's review for a namespace, or raises
    an error.
    """
    asked = []

    async def request(method, path, body):
        asked.append(body["spec"]["namespace"])
        return {"status": answer(asked[-1])}

    known = RbacCheck(
        SimpleNamespace(request=request),  # type: ignore[arg-type]
        watched=watched,
        lease_namespace="fedtrain-system",
        lease_name="fedtrain",
    )
    assert list(known.failures()) == ["the operator's permissions are not known yet"]
    asking = asyncio.create_task(known.run())
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    asking.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asking
    return known, asked


async def test_missing_permissions_are_reported_for_each_namespace():
    lacking = {"hospitals": ALL[1:], "fedtrain-system": OF_ONE_LEASE[:1]}
    known, asked = await after_one_question(lambda where: {"resourceRules": lacking[where]})
    assert asked == ["hospitals", "fedtrain-system"]
    of_trainings, of_the_lease = known.failures()
    assert of_trainings == (
        "the operator may not get, list and watch federatedtrainings.fedtrain.dev in namespace "
        "hospitals: bind the rules of the chart's templates/rbac.yaml to its ServiceAccount"
    )
    assert "get and update leases.coordination.k8s.io in namespace fedtrain-system" in of_the_lease


async def test_one_review_is_enough_if_lease_and_trainings_share_a_namespace():
    known, asked = await after_one_question(
        lambda where: {"resourceRules": ALL + OF_ONE_LEASE}, watched=""
    )
    assert asked == ["fedtrain-system"]
    assert list(known.failures()) == []


async def test_an_account_without_reviews_counts_as_allowed():
    def refuse(_):
        raise errors.RequestRejected("selfsubjectrulesreviews is forbidden")

    known, _ = await after_one_question(refuse)
    assert list(known.failures()) == []


async def test_silence_changes_nothing_that_was_known(monkeypatch):
    monkeypatch.setattr(rbac_check, "CHECK_INTERVAL", 0)
    answers = iter([{"resourceRules": ALL[1:] + OF_ONE_LEASE}])

    def answer(_):
        for status in answers:
            return status
        raise errors.Unavailable("no answer")

    known, _ = await after_one_question(answer, watched="fedtrain-system")
    assert len(list(known.failures())) == 1
