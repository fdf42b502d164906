"""Reconciles a training: lists its Jobs, reads the training and its FederatedRounds, calls
`decide`, and carries out the plan.

The operator reads the FederatedRounds last, because outdated FederatedRounds would cost finished
work. With an outdated list of Jobs, the plan may create a Job that exists, which the API server
refuses. The plan may also replace resident pods, so `stale_list` checks the list first. The operator
may use FederatedRounds from its memory, because `commit` checks that they are current before it
creates or deletes objects.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from fedoperator.api.base import Condition, truncate_time
from fedoperator.api.round import FederatedRound, parse_round_number, round_name
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.api.validation import validate
from fedoperator.controller import stale_list
from fedoperator.controller.cache import TrainingCache
from fedoperator.controller.commit import Committer
from fedoperator.controller.hub_connections import HubConnections
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.controller.pod_groups import PodGroups
from fedoperator.controller.work_queue import MIN_INTERVAL, Key, ReconcileResult
from fedoperator.kube import errors
from fedoperator.kube.api_session import Object
from fedoperator.kube.async_client import AsyncKubeClient, is_owned
from fedoperator.resources import job_status
from fedoperator.resources.labels import attempt_key, is_resident, is_user_copy
from fedoperator.rounds import observed, training_status
from fedoperator.rounds.decide import decide
from fedoperator.rounds.observed import AttemptKey, Observed, Problem, WorkloadState, WorkloadStatus

MAX_EVENT_LOOKUPS = 20
"""Maximum number of Jobs whose events the operator reads in one reconciliation. If the first
EXPLAINED Jobs all wait for the same reason, the operator assumes this reason for the remaining
Jobs."""

FULL_INTERVAL_PARTICIPANTS = 100
"""A training with at least this number of participants has the full `work_queue.MIN_INTERVAL` between two
reconciliations."""

SHORTEST_INTERVAL = 0.25
"""Minimum seconds between two reconciliations of a training with few participants."""

METRICS_RETENTION = timedelta(hours=1)
"""Time after the end of a training in which Prometheus still gets metrics of its rounds and
participants."""

log = logging.getLogger(__name__)


class Reconciler:
    """Reconciles trainings and remembers their objects between two reconciliations."""

    def __init__(
        self,
        cluster: AsyncKubeClient,
        committer: Committer,
        metrics: OperatorMetrics,
        hubs: HubConnections,
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._cluster = cluster
        self._committer = committer
        self._metrics = metrics
        self._hubs = hubs
        self._clock = clock
        self._pod_groups = PodGroups(committer)
        self._caches: dict[Key, TrainingCache] = {}

    async def reconcile(self, key: Key) -> ReconcileResult:
        """Reconcile the training once. A reconciliation that raises errors.ClusterError does not
        undo its earlier writes."""
        try:
            return await self._reconcile(key)
        except (errors.NameTaken, errors.Refused, errors.HubUnreachable) as error:
            # Write the error to the training's status, because only the user can solve the problem.
            # Read the training again, as this reconciliation may have changed it.
            await self._set_blocked(
                await self._cluster.get_training(*key), error.reason, str(error)
            )
            raise

    async def _reconcile(self, key: Key) -> ReconcileResult:
        namespace, name = key
        listed = await self._cluster.list_jobs(namespace, name)
        try:
            read = await self._cluster.get_training(namespace, name)
        except errors.Gone:
            self._forget(key)
            return ReconcileResult(gone=True)
        if "deletionTimestamp" in read["metadata"]:
            # Garbage collection deletes the training's Jobs; the training may stay until the last
            # Job is gone.
            self._forget(key)
            return ReconcileResult()
        try:
            training = _parse_training(read)
        except ValueError as error:
            await self._set_blocked(read, "InvalidSpec", str(error))
            return ReconcileResult()
        if training.status.started_at is None:
            training = await self._restore_status(training)
        now = self._clock()
        cache = self._get_cache(key, training.uid, now)
        cached = cache.take_rounds(training, now)
        records = (
            () if _is_past_retention(training, now) else await self._read_rounds(training, cached)
        )
        owned = [
            j for j in listed if is_owned(j, training.uid) and not is_user_copy(j, training.name)
        ]
        children, lost_at = await self._observe_jobs(training, records, owned, now)
        reports, since = await self._hubs.get_reports(
            key, training, owned, self._pod_lister(training)
        )
        seen = Observed(
            workloads=tuple(children),
            problems=cache.create_backoff.problems(),
            reports=reports,
            reports_since=since,
        )
        try:
            plan = decide(training, records, seen, now)
        except Exception as error:
            # An exception of `decide` is a bug of the operator. The user must see the bug in the
            # training's status; the queue logs the exception and tries again.
            message = f"the operator has a bug ({type(error).__name__}); see its log for details"
            await self._set_blocked(read, "InternalError", message)
            raise
        names = stale_list.jobs_to_read(training, records, seen, plan)
        await stale_list.check(self._cluster, training, listed, names, cache.missing_jobs)
        acted = await self._committer.commit(read, training, records, plan, cache)
        ungrouped = await self._pod_groups.ensure(training, owned)
        self._hubs.send_tasks(key, plan)
        self._metrics.set_training(
            key,
            TrainingSnapshot(status=plan.status, rounds=training.spec.rounds, records=cache.rounds),
        )
        soon = now if acted else cache.create_backoff.next_retry_at()
        again = now + observed.STARTUP_GRACE if ungrouped else None
        moments = [moment for moment in (plan.wake_at, soon, lost_at, again) if moment is not None]
        return ReconcileResult(
            wake_at=min(moments, default=None), min_interval=_min_interval(training)
        )

    def _forget(self, key: Key) -> None:
        cache = self._caches.pop(key, None)
        if cache is not None:
            self._pod_groups.forget(cache.uid)
        self._hubs.forget(key)
        self._metrics.remove_training(key)

    def _get_cache(self, key: Key, uid: str, now: datetime) -> TrainingCache:
        """The operator's memory of the training with the uid `uid`; empty if the last training of
        this name had another uid."""
        cache = self._caches.get(key)
        if cache is None or cache.uid != uid:
            self._forget(key)
            cache = self._caches[key] = TrainingCache(uid, now)
        return cache

    async def _read_rounds(
        self, training: Training, cached: Sequence[FederatedRound]
    ) -> Sequence[FederatedRound]:
        """The FederatedRounds of the previous, the current and the next round.

        `cached` is complete if it has the record of the current round. Otherwise the records are
        read. The next round only begins after the current round was written as over, so the
        record of the next round is read last.
        """

        def read(number: int) -> Awaitable[FederatedRound | None]:
            name = round_name(training.name, number)
            return self._cluster.get_round(training.namespace, name, training.uid)

        number = training.status.round
        if any(record.spec.round == number for record in cached):
            return [record for record in cached if record.spec.round >= number - 1]
        found = list(await asyncio.gather(*map(read, range(max(0, number - 1), number + 1))))
        current = found[-1]
        if current is None or current.status.is_over:
            found.append(await read(number + 1))
        return [record for record in found if record is not None]

    async def _restore_status(self, training: Training) -> Training:
        """The training with its status rebuilt from its FederatedRounds, if a user has erased the
        status.

        A new training has no records and is returned unchanged. The records are read one by one,
        because all records of a thousand participants would take gigabytes.
        """
        listed = await self._cluster.list_rounds(training.namespace, training.name)
        names = [r["metadata"]["name"] for r in listed if is_owned(r, training.uid)]
        numbers = (parse_round_number(name, training.name) for name in names)
        for number in sorted(number for number in numbers if number is not None):
            name = round_name(training.name, number)
            record = await self._cluster.get_round(training.namespace, name, training.uid)
            if record is not None:
                training = training_status.restore(training, record)
        return training

    async def _observe_jobs(
        self,
        training: Training,
        records: Sequence[FederatedRound],
        owned: Sequence[Object],
        now: datetime,
    ) -> tuple[list[WorkloadStatus], datetime | None]:
        """The state of each Job of the training, with facts from pods and events where the Job's
        status is not enough.

        Returns also the time at which the next of the Jobs' pods counts as lost, because no event
        reports a lost pod.
        """
        awaited = set(_awaited_attempts(records))
        # A resident pod may run other tasks than the task that its Job was created for.
        busy = {identity.participant for identity in awaited}
        asked = {
            job["metadata"]["uid"]
            for job in owned
            if (identity := attempt_key(job)) is not None
            and (identity in awaited or (is_resident(job) and identity.participant in busy))
            and job_status.needs_pods(job, now)
        }
        pods = await self._list_pods(training, asked) if asked else {}
        children: list[WorkloadStatus] = []
        problems: list[Problem | None] = []
        for job in owned:
            uid = job["metadata"]["uid"]
            child = job_status.read_job(job, pods.get(uid, ()))
            if child is None:
                continue
            child = job_status.detect_lost_node(child, pods.get(uid, ()), now)
            child = job_status.detect_stuck_sidecar(child, pods.get(uid, ()), now)
            child = job_status.detect_missing_gateway(child, job, now)
            if uid in asked and child.problem is None and child.state is WorkloadState.PENDING:
                if len(problems) < MAX_EVENT_LOOKUPS:
                    events = await self._list_events(training.namespace, job, pods.get(uid, ()))
                    child = job_status.read_job(job, pods.get(uid, ()), events or ()) or child
                    # Read no more events after a failed read, as each further read may take as
                    # long.
                    problems += (
                        [child.problem] if events is not None else [None] * MAX_EVENT_LOOKUPS
                    )
                elif len(set(problems)) == 1:
                    child = replace(child, problem=problems[0])
            children.append(child)
        lost_at = job_status.next_pod_lost_at(pod for of_one in pods.values() for pod in of_one)
        return children, lost_at if lost_at is not None and lost_at > now else None

    def _pod_lister(self, training: Training) -> Callable[[str], Awaitable[Sequence[Object]]]:
        async def pods(uid: str) -> Sequence[Object]:
            return (await self._list_pods(training, {uid})).get(uid, [])

        return pods

    async def _list_pods(self, training: Training, jobs: set[str]) -> Mapping[str, list[Object]]:
        """Uid of a Job → its pods, from one list of the pods of all `jobs`."""
        pods: dict[str, list[Object]] = defaultdict(list)
        for pod in await self._cluster.list_pods(training.namespace, training.name, jobs):
            for reference in pod["metadata"].get("ownerReferences") or []:
                if reference.get("controller") and reference.get("uid") in jobs:
                    pods[reference["uid"]].append(pod)
        return pods

    async def _list_events(
        self, namespace: str, job: Object, pods: Sequence[Object]
    ) -> list[Object] | None:
        """The events about a Job and one of its pods, which report, for example, that a volume
        cannot be mounted.

        None if the events cannot be read; only the reason why a pod waits depends on events.
        """
        events: list[Object] = []
        try:
            for document in (job, *pods[:1]):
                events += await self._cluster.list_events(namespace, document["metadata"]["uid"])
        except errors.ClusterError as error:
            log.warning("events not read", extra={"namespace": namespace, "said": str(error)})
            return None
        return events

    async def _set_blocked(self, read: Object, reason: str, message: str) -> None:
        """Set the training's status to Blocked for a problem that `decide` has not reported."""
        old = TrainingStatus.model_validate(read.get("status") or {})
        if old.terminal or "deletionTimestamp" in read["metadata"]:
            return
        generation, now = read["metadata"].get("generation", 1), truncate_time(self._clock())
        before = {c.type: c for c in old.conditions}.get("Blocked")
        since = now
        if before is not None and before.status == "True":
            since = before.last_transition_time
        blocked = Condition(
            type="Blocked",
            status="True",
            reason=reason,
            message=message[:2048],
            last_transition_time=since,
            observed_generation=generation,
        )
        others = [c for c in old.conditions if c.type != "Blocked"]
        status = old.model_copy(
            update={
                # Set observedGeneration only for an invalid spec, so that `decide` still sees that
                # any other spec is new.
                "observed_generation": generation
                if reason == "InvalidSpec"
                else old.observed_generation,
                "phase": "Blocked",
                "reason": reason,
                "message": message[:2048],
                "conditions": [*others, blocked],
            }
        )
        await self._committer.write_status(read, status)
        meta = read["metadata"]
        self._metrics.set_training(
            (meta["namespace"], meta["name"]), TrainingSnapshot(status=status)
        )


def _is_past_retention(training: Training, now: datetime) -> bool:
    """Whether the training ended more than WATCHED ago, so that Prometheus gets no metrics of its
    rounds. The FederatedRounds of a thousand participants take 6 MB of the operator's memory, and
    finished trainings may stay in the cluster for years."""
    ended = training.status.finished_at
    return training.status.terminal and ended is not None and now - ended > METRICS_RETENTION


def _min_interval(training: Training) -> float:
    """Seconds between two reconciliations of a training. Few participants cause few events, so the
    pause of a small training is shorter."""
    return min(
        MIN_INTERVAL,
        max(
            SHORTEST_INTERVAL,
            MIN_INTERVAL * len(training.spec.participants) / FULL_INTERVAL_PARTICIPANTS,
        ),
    )


def _parse_training(read: Object) -> Training:
    """Parse the training. Raises ValueError with all problems of a spec that is new or was invalid.

    The API server refuses nearly all invalid specs. `_parse_training` finds the problems of a spec that the
    CRD's rules cannot express.
    """
    status = read.get("status") or {}
    is_new = status.get("observedGeneration") != read["metadata"].get("generation")
    if is_new or status.get("reason") == "InvalidSpec":
        found = [str(problem) for problem in validate.check_training(None, read)]
        if found:
            raise ValueError("; ".join(found))
    return Training.from_object(read)


def _awaited_attempts(records: Sequence[FederatedRound]) -> Iterator[AttemptKey]:
    """The attempts whose results are not in the FederatedRounds yet."""
    for record in records:
        for role, a in record.status.tasks():
            if a.is_live or a.state == "Suspended":
                yield AttemptKey(role, record.spec.round, a.name, a.attempt)
