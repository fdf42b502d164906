"""Checks the operator's permissions every few seconds by asking the API server.

Without checks of its permissions, the operator would notice a deleted Role too late. After the Role
is deleted, a watch fails only when it is opened again, and a request only when a training needs it.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from fedoperator.kube import errors
from fedoperator.kube.api_session import ApiSession

Permission = tuple[str, str, str]
"""A permission: API group, resource, and verbs separated by spaces."""

REQUIRED: Sequence[Permission] = (
    ("fedtrain.dev", "federatedtrainings", "get list watch"),
    ("fedtrain.dev", "federatedtrainings/status", "update"),
    ("fedtrain.dev", "federatedrounds", "get list create delete"),
    ("fedtrain.dev", "federatedrounds/status", "update"),
    ("batch", "jobs", "get list watch create delete"),
    ("", "pods", "list"),
    ("", "services", "get create"),
    ("", "persistentvolumeclaims", "get create"),
    ("", "events", "list create"),
    ("networking.k8s.io", "networkpolicies", "get create"),
)
"""The operator's permissions in the namespaces of trainings: exactly those that it uses and that
the Helm chart grants."""

GANG_PERMISSIONS: Sequence[Permission] = (("scheduling.k8s.io", "podgroups", "get create"),)
"""Permissions that only trainings with `scheduling.gang` need; if one is missing, an event of the
training reports it."""

LEASE_PERMISSIONS: Sequence[Permission] = (("coordination.k8s.io", "leases", "get create update"),)
"""The operator's permissions in the namespace of its lease."""

CHECK_INTERVAL = 10.0
"""Seconds between two checks of the permissions; the API server answers these checks from
memory."""

_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews"

Rule = Mapping[str, Sequence[str]]

log = logging.getLogger(__name__)


class RbacCheck:
    """Checks which permissions the operator has. watched: the namespace whose trainings the
    operator watches; empty for all namespaces."""

    def __init__(
        self, api: ApiSession, *, watched: str, lease_namespace: str, lease_name: str
    ) -> None:
        self._api = api
        self._watched = watched
        self._lease_namespace = lease_namespace
        self._lease_name = lease_name
        self._failures: tuple[str, ...] | None = None

    def failures(self) -> Iterator[str]:
        """The permissions that the operator needs and lacks, in a sentence for each namespace."""
        if self._failures is None:
            yield "the operator's permissions are not known yet"
        else:
            yield from self._failures

    async def run(self) -> None:
        """Check the permissions until cancelled."""
        while True:
            try:
                self._failures = tuple(await self._check())
            except errors.Unavailable:
                pass  # Keep the last known permissions, as `Health` reports a silent API server.
            except errors.ClusterError as error:
                # Some clusters forbid checks of permissions; missing permissions then only show in
                # failed requests.
                log.debug("rights not known", extra={"said": str(error)})
                self._failures = ()
            await asyncio.sleep(CHECK_INTERVAL)

    async def _check(self) -> list[str]:
        # A SelfSubjectRulesReview covers one namespace, so an operator that watches all namespaces
        # checks only the lease's namespace. If the operator has permissions only in the lease's
        # namespace, its watches never open, and `Health` reports that.
        where = self._watched or self._lease_namespace
        rules = await self._fetch_rules(where)
        missing = list(missing_permissions(REQUIRED, rules))
        found = [_format_missing(missing, self._watched)] if missing else []
        if where != self._lease_namespace:
            rules = await self._fetch_rules(self._lease_namespace)
        missing = list(missing_permissions(LEASE_PERMISSIONS, rules, name=self._lease_name))
        return found + ([_format_missing(missing, self._lease_namespace)] if missing else [])

    async def _fetch_rules(self, namespace: str) -> list[Rule] | None:
        """The RBAC rules that apply to the operator in the namespace, or None if the API server
        does not know all rules."""
        answer = await self._api.request("POST", _REVIEWS, _build_review(namespace))
        status = answer.get("status") or {}
        return None if status.get("incomplete") else list(status.get("resourceRules") or [])


def missing_permissions(
    needed: Iterable[Permission], rules: Sequence[Rule] | None, name: str | None = None
) -> Iterator[str]:
    """The needed permissions that no rule grants, such as "create and delete jobs.batch"; none if
    `rules` is None.

    name: name of the needed object. If `name` is None, a rule that is limited to objects with
    certain names does not count.
    """
    for group, resource, verbs in needed if rules is not None else ():
        lacking = [
            verb for verb in verbs.split() if not _is_allowed(rules, group, resource, verb, name)
        ]
        if lacking:
            *others, last = lacking
            listed = f"{', '.join(others)} and {last}" if others else last
            yield f"{listed} {resource}{group and f'.{group}'}"


def _is_allowed(rules: Any, group: str, resource: str, verb: str, name: str | None) -> bool:
    def holds(rule: Rule, field: str, *wanted: str) -> bool:
        return any(one in (rule.get(field) or ()) for one in (*wanted, "*"))

    def of_names(rule: Rule) -> bool:
        names = rule.get("resourceNames") or ()
        # An object has no name yet when it is created, so a rule for certain names never allows its
        # creation.
        return not names or (name in names and verb != "create")

    _, _, sub = resource.partition("/")
    resources = (resource, f"*/{sub}") if sub else (resource,)
    return any(
        holds(rule, "verbs", verb)
        and holds(rule, "apiGroups", group)
        and holds(rule, "resources", *resources)
        and of_names(rule)
        for rule in rules
    )


def _format_missing(missing: Sequence[str], namespace: str) -> str:
    where = f"in namespace {namespace}" if namespace else "in all namespaces"
    remedy = "bind the rules of the chart's templates/rbac.yaml to its ServiceAccount"
    return f"the operator may not {'; '.join(missing)} {where}: {remedy}"


def _build_review(namespace: str) -> dict[str, Any]:
    return {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectRulesReview",
        "spec": {"namespace": namespace},
    }
