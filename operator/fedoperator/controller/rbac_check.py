"""Periodically checks the operator's own RBAC permissions, for the readiness probe.

Otherwise a deleted Role would go unnoticed until a watch is reopened or a training needs a request.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from fedoperator.common.formatting import join_names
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
"""Permissions in the trainings' namespaces, without which the operator is not ready."""

LEASE_PERMISSIONS: Sequence[Permission] = (("coordination.k8s.io", "leases", "get create update"),)
"""The operator's permissions in the namespace of its lease."""

CHECK_INTERVAL = 10.0
"""Seconds between checks, which the API server answers from memory."""

_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews"

Rule = Mapping[str, Sequence[str]]

log = logging.getLogger(__name__)


class RbacCheck:
    """Checks the permissions in the namespace `watched`, which is empty for all namespaces."""

    def __init__(
        self, api: ApiSession, *, watched: str, lease_namespace: str, lease_name: str
    ) -> None:
        self._api = api
        self._watched = watched
        self._lease_namespace = lease_namespace
        self._lease_name = lease_name
        self._failures: tuple[str, ...] | None = None

    def failures(self) -> Iterator[str]:
        """Yield a message for each namespace in which permissions are missing."""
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
                # Some clusters forbid the check; only failed requests show what is missing there.
                log.debug("failed to check permissions", extra={"error": str(error)})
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
        """The operator's rules in a namespace, or None if the API server cannot list them all."""
        kind = {"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview"}
        review = {**kind, "spec": {"namespace": namespace}}
        status = (await self._api.request("POST", _REVIEWS, review)).get("status") or {}
        return None if status.get("incomplete") else list(status.get("resourceRules") or [])


def missing_permissions(
    needed: Iterable[Permission], rules: Sequence[Rule] | None, name: str | None = None
) -> Iterator[str]:
    """Yield what no rule grants, such as "create and delete jobs.batch"; nothing for unknown rules.
    Rules with resourceNames count only if they include `name`."""
    for group, resource, verbs in needed if rules is not None else ():
        lacking = [
            verb for verb in verbs.split() if not _is_allowed(rules, group, resource, verb, name)
        ]
        if lacking:
            yield f"{join_names(lacking, len(lacking))} {resource}{group and f'.{group}'}"


def _is_allowed(rules: Any, group: str, resource: str, verb: str, name: str | None) -> bool:
    def matches(rule: Rule, field: str, *wanted: str) -> bool:
        return any(one in (rule.get(field) or ()) for one in (*wanted, "*"))

    def matches_name(rule: Rule) -> bool:
        names = rule.get("resourceNames") or ()
        # A rule with resourceNames never allows `create`, because the object has no name yet.
        return not names or (name in names and verb != "create")

    _, _, sub = resource.partition("/")
    resources = (resource, f"*/{sub}") if sub else (resource,)
    return any(
        matches(rule, "verbs", verb)
        and matches(rule, "apiGroups", group)
        and matches(rule, "resources", *resources)
        and matches_name(rule)
        for rule in rules
    )


def _format_missing(missing: Sequence[str], namespace: str) -> str:
    where = f"in namespace {namespace}" if namespace else "in all namespaces"
    remedy = "bind the rules of the chart's templates/rbac.yaml to its ServiceAccount"
    return f"the operator may not {'; '.join(missing)} {where}: {remedy}"
