"""Writes the plan of `decide` to the cluster: rounds, status, creations, deletions, events.

The operator can crash between any two writes, so their order is fixed. Rounds and status come first
so that no failure is counted twice, and events are posted only for changes that have been written.
For each workload in the plan, `resources.jobs` builds the Job that is created here.
"""

import asyncio
import itertools
import logging
import secrets
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from fedoperator.api import API_VERSION
from fedoperator.api import round as round_api
from fedoperator.api import training as training_api
from fedoperator.api.pod_defaults import BUILT_IN, PodDefaults
from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.controller import identity
from fedoperator.controller.cache import TrainingCache
from fedoperator.controller.job_placement import JobPlacement
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources import (
    claims,
    gangs,
    network_policies,
    pod_env,
    refusals,
    shared_objects,
)
from fedoperator.resources.metadata import Object, format_time, is_owned
from fedoperator.rounds.observed import Problem, WorkloadStatus
from fedoperator.rounds.plan import Event, Plan
from fedoperator.rounds.status import conditions
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import Role

MAX_CONCURRENT_REQUESTS = 8

MAX_REJECTIONS = 10
"""A commit stops after this many rejections, as a full quota would reject 1,000 Jobs alike."""

MAX_EVENTS = 25
"""Events per commit; 1,000 participants that fail alike do not need 1,000 events."""

log = logging.getLogger(__name__)


class Committer:
    """The only writer of trainings, FederatedRounds and Jobs."""

    def __init__(
        self,
        cluster: AsyncKubeClient,
        is_leader: Callable[[], bool],
        metrics: OperatorMetrics,
        controller_image: str,
        operator_namespace: str,
        name_servers: Sequence[str],
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
        *,
        defaults: PodDefaults = BUILT_IN,
        name: str = "fedtrain/fedtrain",
    ) -> None:
        self.name = name
        """The operator's name, which it writes into every status; see `ownership`."""
        self._cluster = cluster
        self._is_leader = is_leader
        self._metrics = metrics
        self._image = controller_image
        self._namespace = operator_namespace
        self._name_servers = name_servers
        self._clock = clock
        self._defaults = defaults
        self._event_numbers = itertools.count()
        """Keeps the names of events apart, also if the clock has not moved between two posts."""

    async def commit(
        self,
        stored: Object,
        training: Training,
        rounds: Sequence[FederatedRound],
        plan: Plan,
        cache: TrainingCache,
    ) -> bool:
        """Carry out a plan, and return whether to reconcile again right away.

        That is the case if an object was created or deleted, or rejected for a new reason; writes
        to rounds and status alone leave nothing new to observe. A rejected workload goes into
        `cache.create_backoff`. Raises Conflict if an object has changed since it was read, and
        NameTaken if a round's name belongs to another owner.
        """
        written_rounds = await self._write_rounds(training, rounds, plan)
        written = await self.write_status(stored, plan.status)
        if training.generation != training.status.observed_generation:
            cache.volumes.forget_claims()  # a user may have changed them during a suspension

        cache.create_backoff.retain([workload.name for workload in plan.create])
        now = self._clock()
        create = [w for w in plan.create if cache.create_backoff.is_due(w.name, now)]
        prune_before = plan.prune_before or 0
        should_prune = cache.pruned_before < prune_before
        delete = [job for job in plan.delete if job.uid not in cache.undeletable_jobs]

        # A write fails if its object has changed. What was not written needs a check of its own.
        has_actions = bool(create or delete) or should_prune
        if has_actions and written is None:
            await self._check_training_unchanged(stored)
        unwritten = [rnd for rnd in rounds if rnd.spec.round not in written_rounds]
        await self._check_rounds_unchanged(training, unwritten, create, delete)

        acted = await self._create_workloads(training, create, cache)
        acted |= await self._delete_jobs(stored["metadata"], delete, cache.undeletable_jobs)
        if should_prune:
            await self._prune_rounds(training, prune_before)
            cache.pruned_before = prune_before
        if written_rounds or written is not None:
            await self.post_events(training, plan.events)

        latest = {rnd.spec.round: rnd for rnd in rounds}
        latest.update(written_rounds)
        cache.rounds = tuple(latest[number] for number in sorted(latest))
        current = written or stored
        cache.version = current["metadata"]["resourceVersion"]
        return acted

    async def write_status(self, stored: Object, status: TrainingStatus) -> Object | None:
        """Write the status and return the training as stored, or None if nothing has changed."""
        old, new = stored.get("status"), status.replace(operator=self.name).to_dict()
        if old is not None and TrainingStatus.model_validate(old).to_dict() == new:
            return None
        if not status.has_started and conditions.get_blocking_reason(status) == "InvalidSpec":
            del new["round"]  # until it is set, the CRD lets the user correct any field
        self._require_leadership()
        written = await self._cluster.put_status(training_api.KIND, stored, new)
        meta = stored["metadata"]
        self._log_write("status", meta["namespace"], meta["name"], phase=new["phase"])
        return written

    async def update_round(self, namespace: str, rnd: FederatedRound) -> None:
        """Write the status of an existing round, without a plan."""
        self._require_leadership()
        await self._cluster.put_round_status(namespace, rnd)
        self._log_write("record", namespace, rnd.name, phase=rnd.status.phase)

    async def stop_jobs(self, stored: Object, running: Sequence[WorkloadStatus]) -> None:
        """Delete Jobs without a plan. Raises Conflict if the training has changed."""
        await self._check_training_unchanged(stored)
        # In batches, so that protected Jobs don't use up `MAX_REJECTIONS` before the others' turn.
        for batch in itertools.batched(running, MAX_CONCURRENT_REQUESTS, strict=False):
            await self._delete_jobs(stored["metadata"], batch, set())

    async def record_identity(self, stored: Object) -> Object:
        """Annotate the training, and return it as stored. Raises RequestRejected and Conflict."""
        self._require_leadership()
        written = await self._cluster.patch_training(stored, identity.build_patch(stored))
        self._log_write("annotate", stored["metadata"]["namespace"], stored["metadata"]["name"])
        return written

    async def take_over(self, training: Training) -> None:
        """Let this operator reach the pods of a training that another one has run so far."""
        policy = network_policies.build_handover_policy(training, self._namespace)
        if policy is not None:
            policy["metadata"]["ownerReferences"] = [shared_objects.owner_reference(training)]
            outcome = await self.create_object(training, policy, training.uid)
            if isinstance(outcome, Problem):
                raise errors.RequestRejected(outcome.message)

    async def add_split_policies(self, training: Training) -> None:
        """Give a started training one policy for each address family, where it has one for both.
        A rejection is only logged, because on most clusters the stored policies work as well."""
        split = network_policies.build_split_policies(training, self._namespace, self._name_servers)
        for policy in split:
            policy["metadata"]["ownerReferences"] = [shared_objects.owner_reference(training)]
            await self.create_object(training, policy, training.uid)

    async def _write_rounds(
        self, training: Training, rounds: Sequence[FederatedRound], plan: Plan
    ) -> dict[int, FederatedRound]:
        """Write the rounds that have changed, and return them as stored, by round number."""
        before = {r.name: r.status.to_dict() for r in rounds if r.resource_version}
        changed = [r for r in plan.rounds if before.get(r.name) != r.status.to_dict()]
        written = {}
        for rnd in changed:
            self._require_leadership()
            if rnd.resource_version:
                stored = await self._cluster.put_round_status(training.namespace, rnd)
            else:
                stored = await self._cluster.create_round(training, rnd)
            written[rnd.spec.round] = stored
            self._log_write("record", training.namespace, rnd.name, phase=rnd.status.phase)
        return written

    async def _check_training_unchanged(self, stored: Object) -> None:
        """Raise Conflict if the training has changed; needed if no status write checked it."""
        self._require_leadership()
        meta = stored["metadata"]
        current = await self._cluster.get_training(meta["namespace"], meta["name"])
        if current["metadata"]["resourceVersion"] != meta["resourceVersion"]:
            raise errors.Conflict(f"{meta['name']} has changed since it was read")

    async def _check_rounds_unchanged(
        self,
        training: Training,
        rounds: Sequence[FederatedRound],
        create: Sequence[Workload],
        delete: Sequence[WorkloadStatus],
    ) -> None:
        """Raise Conflict if a round on which creations or deletions rely has changed.

        The rounds may come from the cache. If another replica has held the lease meanwhile, a plan
        based on them would delete that replica's Jobs.
        """
        ends = any(not job.finished for job in delete)
        begins = {workload.key.round for workload in create}
        for rnd in rounds:
            if not ends and rnd.spec.round not in begins:
                continue
            current = await self._cluster.get_round(training.namespace, rnd.name, training.uid)
            if current is None or current.resource_version != rnd.resource_version:
                raise errors.Conflict(f"{rnd.name} has changed since it was read")

    async def _create_workloads(
        self, training: Training, wanted: Sequence[Workload], cache: TrainingCache
    ) -> bool:
        """Create Jobs in batches. Returns whether one was created or rejected for a new reason."""
        acted, failures, backoff = False, 0, cache.create_backoff
        rejected: dict[tuple[str, str], Problem] = {}
        # Before a retry, check again that the objects shared by Jobs exist, as a missing object may
        # have caused the failure. Check shared objects also before the first pods, because no pod
        # would report that a NetworkPolicy is missing.
        if any(w.key.attempt > 1 or w.key.role is Role.PREPARE for w in wanted):
            cache.shared_objects.clear()
        placement = JobPlacement(training, cache.volumes, self._image, self._defaults)
        for batch in itertools.batched(wanted, MAX_CONCURRENT_REQUESTS, strict=False):
            problems = [
                await self._create_shared_objects(training, w, cache, rejected) for w in batch
            ]
            creations = (
                self._create_job(training, placement, workload, problem)
                for workload, problem in zip(batch, problems, strict=True)
            )
            # Wait for all requests: none may still run when the reconciliation ends.
            outcomes = await asyncio.gather(*creations, return_exceptions=True)
            for workload, outcome in zip(batch, outcomes, strict=True):
                if isinstance(outcome, BaseException):
                    raise outcome
                if isinstance(outcome, Problem):
                    failures += 1
                    acted |= backoff.record_failure(workload.name, outcome, self._clock())
                else:
                    acted |= outcome
                    backoff.record_success(workload.name)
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
        """Create what a workload needs besides its Job, NetworkPolicies first, or say why not.
        Objects in `rejected` have already failed in this commit and are not tried again."""
        shared = shared_objects.build_shared_objects(
            workload, self._namespace, self._name_servers, self._defaults
        )
        for document in shared:
            name = (document["kind"], document["metadata"]["name"])
            if name not in cache.shared_objects and name not in rejected:
                outcome = await self.create_object(training, document, training.uid)
                if outcome is False and document["kind"] == claims.KIND:
                    outcome = await _compare_claim(training, document, cache) or False
                if isinstance(outcome, Problem):
                    rejected[name] = outcome
                else:
                    cache.shared_objects.add(name)
            if name in rejected:
                return rejected[name]
        return None

    async def _create_job(
        self,
        training: Training,
        placement: JobPlacement,
        workload: Workload,
        problem: Problem | None,
    ) -> Problem | bool:
        """Create a workload's Job, and return why it was rejected or whether it is new.

        `problem` says why an object that the Job needs was rejected; then no Job is created.
        """
        if problem is not None:
            return problem
        job = await placement.build_job(workload)
        if isinstance(job, Problem):
            return job
        if gangs.has_pod_group(job) and not await self._cluster.serves_kind("PodGroup"):
            gangs.remove_pod_group(job)
        if workload.resident and workload.key.role is Role.PREPARE:
            pod_env.set_hub_token(job, secrets.token_hex(16))
        return await self.create_object(training, job, training.uid)

    async def create_object(
        self, training: Training, document: Object, owner: str
    ) -> Problem | bool:
        """Create an object for the uid `owner`. Returns why it was rejected, or whether it is
        new."""
        self._require_leadership()
        meta = document["metadata"]
        try:
            created = await self._cluster.create(document, owner)
        except (errors.NameTaken, errors.RequestRejected) as error:
            extra = {
                "namespace": training.namespace,
                "object": meta["name"],
                "reason": error.reason,
            }
            log.warning("failed to create object", extra={**extra, "error": str(error)})
            return refusals.explain_refusal(document, error.reason, str(error))
        if created:
            self._log_write("create", meta["namespace"], meta["name"], kind=document["kind"])
        return created

    async def _delete_jobs(
        self, meta: Object, wanted: Sequence[WorkloadStatus], undeletable: set[str]
    ) -> bool:
        """Delete Jobs in batches. Returns whether one was deleted or is left for the next commit.
        A Job that a policy protects is reported in an event, and does not hold up the others."""
        acted, namespace = False, meta["namespace"]
        remaining = [job for job in wanted if not job.deleting]
        warnings: list[Event] = []
        # Stop after a few rejections, as each may have waited for a webhook to time out.
        while remaining and len(warnings) < MAX_REJECTIONS:
            batch = remaining[:MAX_CONCURRENT_REQUESTS]
            del remaining[:MAX_CONCURRENT_REQUESTS]
            deletions = (self._delete_object("Job", namespace, job.name, job.uid) for job in batch)
            outcomes = await asyncio.gather(*deletions, return_exceptions=True)
            for job, error in zip(batch, outcomes, strict=True):
                if isinstance(error, errors.RequestRejected):
                    undeletable.add(job.uid)
                    message = f"Job {job.name!r} is no longer needed but cannot be deleted: {error}"
                    warnings.append(Event(reason=error.reason, message=message, warning=True))
                elif error is not None:
                    raise error
                else:
                    acted = True
        await self.post_events_about(meta, warnings[:1])
        return acted or bool(remaining)

    async def _prune_rounds(self, training: Training, before: int) -> None:
        """Delete all rounds before `before`, including any that an earlier commit had to leave."""
        namespace, rejected = training.namespace, 0
        for listed in await self._cluster.list_rounds(namespace, training.name):
            meta = listed["metadata"]
            number = round_api.parse_round_number(meta["name"], training.name)
            if number is None or number >= before:
                continue
            if not is_owned(listed, training.uid) or rejected >= MAX_REJECTIONS:
                continue
            try:
                await self._delete_object(round_api.KIND, namespace, meta["name"], meta["uid"])
            except errors.RequestRejected:
                rejected += 1

    async def _delete_object(self, kind: str, namespace: str, name: str, uid: str) -> None:
        """Delete an object. Raises RequestRejected if a policy protects it."""
        self._require_leadership()
        try:
            await self._cluster.delete(kind, namespace, name, uid)
        except errors.RequestRejected as error:
            extra = {"namespace": namespace, "object": name, "error": str(error)}
            log.warning("failed to delete object", extra=extra)
            raise
        self._log_write("delete", namespace, name, kind=kind)

    async def post_events(self, training: Training, events: Sequence[Event]) -> None:
        """Post events about the training. Failures are only logged, as the status says it all."""
        meta = {"name": training.name, "namespace": training.namespace, "uid": training.uid}
        await self.post_events_about(meta, events)

    async def post_events_about(self, meta: Object, events: Sequence[Event]) -> None:
        """Post events about a training given only its metadata, as its spec may be unreadable."""
        now = self._clock()
        for event in events[:MAX_EVENTS]:
            number = next(self._event_numbers)
            try:
                await self._cluster.post_event(_build_event(meta, event, now, number))
            except errors.ClusterError as error:
                extra = {"training": meta["name"], "reason": error.reason, "error": str(error)}
                log.warning("failed to post event", extra=extra)
                return
            self._metrics.count_write("event")

    def _require_leadership(self) -> None:
        if not self._is_leader():
            raise errors.NotLeading("this replica no longer holds the lease and must not write")

    def _log_write(self, what: str, namespace: str, name: str, **more: str) -> None:
        self._metrics.count_write(what)
        extra = {"what": what, "namespace": namespace, "object": name, **more}
        log.info("written", extra=extra)


async def _compare_claim(
    training: Training, wanted: Object, cache: TrainingCache
) -> Problem | None:
    """How an existing exchange claim differs from the spec, unless the training already uses it."""
    if training.status.prepared_generation:
        return None
    found = await cache.volumes.read_claims([wanted["metadata"]["name"]], fresh=True)
    return claims.compare(found[0], wanted) if found else None


def _build_event(meta: Object, event: Event, now: datetime, number: int) -> Object:
    """Build a core/v1 Event. Its name increases with time, because timestamps have whole seconds
    and kubectl breaks ties by name."""
    moment = int(now.timestamp() * 1e6) * 1000 + number
    at = format_time(now)
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{meta['name']}.{moment:x}", "namespace": meta["namespace"]},
        "involvedObject": {
            "apiVersion": API_VERSION,
            "kind": training_api.KIND,
            "name": meta["name"],
            "namespace": meta["namespace"],
            "uid": meta["uid"],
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
