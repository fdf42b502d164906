"""Carries out a plan of `decide`, always in one order: first FederatedRounds, then status,
creations, deletions and events.

The operator writes FederatedRounds and status before it creates or deletes objects. So after a
crash at any point, no failure is counted twice. The operator sends events only for changes that it
has written.
"""

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, datetime
from typing import Any

from fedoperator.api import API_VERSION
from fedoperator.api import round as round_api
from fedoperator.api import training as training_api
from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.controller.cache import TrainingCache
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.kube import errors
from fedoperator.kube.api_session import Object
from fedoperator.kube.async_client import AsyncKubeClient, is_owned
from fedoperator.resources import jobs
from fedoperator.rounds.observed import Problem, WorkloadStatus
from fedoperator.rounds.plan import Event, Plan
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import Role

MAX_CONCURRENT_REQUESTS = 8
"""Maximum number of requests that `commit` sends at the same time."""

MAX_REJECTIONS = 10
"""Number of refused creations after which `commit` creates no more objects, because a full quota
would refuse a thousand Jobs alike."""

MAX_EVENTS = 25
"""Maximum number of events that `commit` posts; a thousand participants that fail alike need no
thousand events."""

log = logging.getLogger(__name__)


class Committer:
    """Makes all writes for a training; no other class writes trainings, FederatedRounds or Jobs."""

    def __init__(
        self,
        cluster: AsyncKubeClient,
        is_leader: Callable[[], bool],
        metrics: OperatorMetrics,
        controller_image: str,
        operator_namespace: str,
        name_servers: Sequence[str],
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._cluster = cluster
        self._is_leader = is_leader
        self._metrics = metrics
        self._image = controller_image
        self._namespace = operator_namespace
        self._name_servers = name_servers
        self._clock = clock

    async def commit(
        self,
        read: Object,
        training: Training,
        records: Sequence[FederatedRound],
        plan: Plan,
        cache: TrainingCache,
    ) -> bool:
        """Carry out the plan that `decide` made for the training. Returns whether the next
        reconciliation should follow at once.

        The result is True if an object was created or deleted, or a creation was refused for a new
        reason. After writes to records and status alone, the next reconciliation would find nothing
        new.

        Raises Conflict as soon as an object has changed since the operator read it, and NameTaken
        if another owner has the name of a FederatedRound. A workload that cannot be created is
        remembered in `known.troubles` instead.
        """
        written_rounds = await self._write_rounds(training, records, plan)
        written = await self.write_status(read, plan.status)
        cache.create_backoff.retain([workload.name for workload in plan.create])
        now = self._clock()
        create = [w for w in plan.create if cache.create_backoff.is_due(w.name, now)]
        before = plan.prune_before
        should_prune = before is not None and cache.pruned_before < before
        delete = [child for child in plan.delete if child.uid not in cache.undeletable_jobs]
        has_actions = bool(create or delete) or should_prune
        if has_actions and written is None:
            await self._check_training_unchanged(read)
        unwritten = [record for record in records if record.spec.round not in written_rounds]
        await self._check_rounds_unchanged(training, unwritten, create, delete)
        acted = await self._create_workloads(training, create, cache)
        acted |= await self._delete_jobs(training, delete, cache)
        if before is not None and should_prune:
            await self._prune_rounds(training, before)
            cache.pruned_before = before
        if written_rounds or written is not None:
            await self.post_events(training, plan.events)
        stored = {record.spec.round: record for record in records} | written_rounds
        cache.rounds = tuple(record for _, record in sorted(stored.items()))
        cache.version = (written or read)["metadata"]["resourceVersion"]
        return acted

    async def write_status(self, read: Object, status: TrainingStatus) -> Object | None:
        """Write the training's status if it has changed. Returns the training as stored, or None if
        nothing was written."""
        old, new = read.get("status"), status.to_dict()
        if old is not None and TrainingStatus.model_validate(old).to_dict() == new:
            return None
        self._require_leadership()
        written = await self._cluster.put_training_status(read, new)
        meta = read["metadata"]
        self._log_write("status", meta["namespace"], meta["name"], phase=new["phase"])
        return written

    async def _write_rounds(
        self, training: Training, records: Sequence[FederatedRound], plan: Plan
    ) -> dict[int, FederatedRound]:
        """Write the FederatedRounds that have changed, and return them as stored, by number of the
        round."""
        before = {r.name: r.status.to_dict() for r in records if r.resource_version}
        changed = [r for r in plan.rounds if before.get(r.name) != r.status.to_dict()]
        written = {}
        for record in changed:
            self._require_leadership()
            if record.resource_version:
                stored = await self._cluster.put_round_status(training.namespace, record)
            else:
                stored = await self._cluster.create_round(training, record)
            written[record.spec.round] = stored
            self._log_write("record", training.namespace, record.name, phase=record.status.phase)
        return written

    async def _check_training_unchanged(self, read: Object) -> None:
        """Read the training again before objects are created or deleted, unless a write of its
        status has just checked its version.

        Raises Conflict if the training has changed, and NotLeading.
        """
        self._require_leadership()
        meta = read["metadata"]
        current = await self._cluster.get_training(meta["namespace"], meta["name"])
        if current["metadata"]["resourceVersion"] != meta["resourceVersion"]:
            raise errors.Conflict(f"{meta['name']} has changed since it was read")

    async def _check_rounds_unchanged(
        self,
        training: Training,
        records: Sequence[FederatedRound],
        create: Sequence[Workload],
        delete: Sequence[WorkloadStatus],
    ) -> None:
        """Check that FederatedRounds which this commit did not write are still current, if
        creations or deletions rely on them.

        The FederatedRounds may come from memory. If another operator has held the lease meanwhile,
        a plan from old FederatedRounds would delete the Jobs of that operator. Raises Conflict if a
        FederatedRound has changed.
        """
        ends = any(not child.finished for child in delete)
        begins = {workload.key.round for workload in create}
        for record in records:
            if not ends and record.spec.round not in begins:
                continue
            current = await self._cluster.get_round(training.namespace, record.name, training.uid)
            if current is None or current.resource_version != record.resource_version:
                raise errors.Conflict(f"{record.name} has changed since it was read")

    async def _create_workloads(
        self, training: Training, wanted: Sequence[Workload], cache: TrainingCache
    ) -> bool:
        """Create the Jobs of the plan's workloads, a few at a time. Returns whether a workload was
        created, or refused for a new reason."""
        acted, failures = False, 0
        rejected: dict[tuple[str, str], Problem] = {}
        # Before a retry, check again that the objects shared by Jobs exist, as a missing object may
        # have caused the failure. Check shared objects also before the first pods, because no pod
        # would report that a NetworkPolicy is missing.
        if any(w.key.attempt > 1 or w.key.role is Role.PREPARE for w in wanted):
            cache.shared_objects.clear()
        for start in range(0, len(wanted), MAX_CONCURRENT_REQUESTS):
            batch = wanted[start : start + MAX_CONCURRENT_REQUESTS]
            problems = [
                await self._create_shared_objects(training, w, cache, rejected) for w in batch
            ]
            creations = (
                self._create_job(training, w, t) for w, t in zip(batch, problems, strict=True)
            )
            # Wait for all requests: none may still run when the reconciliation ends.
            outcomes = await asyncio.gather(*creations, return_exceptions=True)
            for workload, outcome in zip(batch, outcomes, strict=True):
                if isinstance(outcome, BaseException):
                    raise outcome
                if isinstance(outcome, Problem):
                    failures += 1
                    acted |= cache.create_backoff.record_failure(
                        workload.name, outcome, self._clock()
                    )
                else:
                    acted |= outcome
                    cache.create_backoff.record_success(workload.name)
            if failures >= MAX_REJECTIONS:
                break
        return acted

    async def _create_shared_objects(
        self,
        training: Training,
        workload: Workload,
        cache: TrainingCache,
        rejected: dict[tuple[str, str], Problem],
    ) -> Problem | None:
        """Create the objects that a workload needs beside its Job, NetworkPolicies first.

        Returns a Trouble if an object cannot be created. refused: the objects that this commit
        could not create and does not try again.
        """
        for document in jobs.build_shared_objects(workload, self._namespace, self._name_servers):
            name = (document["kind"], document["metadata"]["name"])
            if name not in cache.shared_objects and name not in rejected:
                outcome = await self.create_object(training, document, training.uid)
                if isinstance(outcome, Problem):
                    rejected[name] = outcome
                else:
                    cache.shared_objects.add(name)
            if name in rejected:
                return rejected[name]
        return None

    async def _create_job(
        self, training: Training, workload: Workload, problem: Problem | None
    ) -> Problem | bool:
        """Create the workload's Job unless `problem` says that a shared object is missing. Returns
        a Trouble if the Job cannot be created, else whether the Job is new."""
        if problem is not None:
            return problem
        job = jobs.build_job(workload, self._image)
        if jobs.has_pod_group(job) and not await self._cluster.serves_kind("PodGroup"):
            jobs.remove_pod_group(job)
        if workload.resident and workload.key.role is Role.PREPARE:
            jobs.set_hub_token(job, secrets.token_hex(16))
        return await self.create_object(training, job, training.uid)

    async def create_object(
        self, training: Training, document: Object, owner: str
    ) -> Problem | bool:
        """Create one Kubernetes object. Returns a Trouble if the object is refused, else whether
        the object is new.

        owner: the uid of the object's controller.
        """
        self._require_leadership()
        try:
            created = await self._cluster.create(document, owner)
        except (errors.NameTaken, errors.Refused) as error:
            context = {"namespace": training.namespace, "object": document["metadata"]["name"]}
            log.warning(
                "not created", extra={**context, "reason": error.reason, "said": str(error)}
            )
            return Problem(reason=error.reason, message=str(error)[:2048])
        if created:
            meta = document["metadata"]
            self._log_write("create", meta["namespace"], meta["name"], kind=document["kind"])
        return created

    async def _delete_jobs(
        self, training: Training, wanted: Sequence[WorkloadStatus], cache: TrainingCache
    ) -> bool:
        """Delete the Jobs that the plan names. Returns True if a Job was deleted, or if Jobs are
        left for the next reconciliation to delete. If a policy protects a Job, an event reports the
        Job, and `commit` still deletes the other Jobs."""
        delete, acted = self._cluster.delete_job, False
        remaining = [child for child in wanted if not child.deleting]
        warnings: list[Event] = []
        # Stop after a few refused deletions, as each may have waited for the timeout of an
        # admission webhook.
        while remaining and len(warnings) < MAX_REJECTIONS:
            batch, remaining = (
                remaining[:MAX_CONCURRENT_REQUESTS],
                remaining[MAX_CONCURRENT_REQUESTS:],
            )
            tries = (
                self._delete_object(delete, "Job", training.namespace, c.name, c.uid) for c in batch
            )
            outcomes = await asyncio.gather(*tries, return_exceptions=True)
            for child, error in zip(batch, outcomes, strict=True):
                if isinstance(error, errors.Refused):
                    cache.undeletable_jobs.add(child.uid)
                    message = (
                        f"Job {child.name!r} is no longer needed but cannot be deleted: {error}"
                    )
                    warnings.append(Event(reason=error.reason, message=message, warning=True))
                elif error is not None:
                    raise error
                else:
                    acted = True
        await self.post_events(training, warnings[:1])
        return acted or bool(remaining)

    async def _prune_rounds(self, training: Training, before: int) -> None:
        """Delete the FederatedRounds of all rounds before `before`, also if an earlier
        reconciliation could not delete them."""
        namespace, rejected = training.namespace, 0
        for listed in await self._cluster.list_rounds(namespace, training.name):
            meta = listed["metadata"]
            number = round_api.parse_round_number(meta["name"], training.name)
            if number is None or number >= before:
                continue
            if not is_owned(listed, training.uid) or rejected >= MAX_REJECTIONS:
                continue
            try:
                delete, name, uid = self._cluster.delete_round, meta["name"], meta["uid"]
                await self._delete_object(delete, round_api.KIND, namespace, name, uid)
            except errors.Refused:
                rejected += 1

    async def _delete_object(
        self,
        delete: Callable[[str, str, str], Awaitable[None]],
        kind: str,
        namespace: str,
        name: str,
        uid: str,
    ) -> None:
        """Delete one Kubernetes object, and log the deletion. Raises Refused if a policy protects
        the object."""
        self._require_leadership()
        try:
            await delete(namespace, name, uid)
        except errors.Refused as error:
            context = {"namespace": namespace, "object": name, "said": str(error)}
            log.warning("not deleted", extra=context)
            raise
        self._log_write("delete", namespace, name, kind=kind)

    async def post_events(self, training: Training, events: Sequence[Event]) -> None:
        """Post events about the training. If the API server refuses an event, `post_events` only logs the
        error, because the training's status has the same facts."""
        now = self._clock()
        for number, event in enumerate(events[:MAX_EVENTS]):
            try:
                await self._cluster.post_event(_build_event(training, event, now, number))
            except errors.ClusterError as error:
                extra = {"training": training.name, "reason": error.reason, "said": str(error)}
                log.warning("event not posted", extra=extra)
                return
            self._metrics.count_write("event")

    def _require_leadership(self) -> None:
        if not self._is_leader():
            raise errors.NotLeading("this operator no longer holds the lease, so it writes nothing")

    def _log_write(self, what: str, namespace: str, name: str, **more: str) -> None:
        self._metrics.count_write(what)
        extra = {"what": what, "namespace": namespace, "object": name, **more}
        log.info("written", extra=extra)


def _build_event(training: Training, event: Event, now: datetime, number: int) -> dict[str, Any]:
    """A core/v1 Event about the training.

    The times of events are whole seconds. kubectl sorts events by time, then by name, so the names
    increase with time.
    """
    moment = int(now.timestamp() * 1e6) * 1000 + number
    at = now.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {
            "name": f"{training.name}.{moment:x}",
            "namespace": training.namespace,
        },
        "involvedObject": {
            "apiVersion": API_VERSION,
            "kind": training_api.KIND,
            "name": training.name,
            "namespace": training.namespace,
            "uid": training.uid,
        },
        "reason": event.reason[:128],
        "message": event.message[:1024],
        "type": "Warning" if event.warning else "Normal",
        "firstTimestamp": at,
        "lastTimestamp": at,
        "count": 1,
        "source": {"component": "fedtrain-operator"},
        "reportingComponent": "fedtrain.dev/operator",
    }
