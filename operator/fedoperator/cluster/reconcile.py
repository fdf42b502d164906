"""Reconciles a training: lists its Jobs, reads the training and its FederatedRounds, calls
`decide`, and carries out the plan.

The operator reads the FederatedRounds last, because outdated FederatedRounds would cost finished
work. With an outdated list of Jobs, the plan may create a Job that exists, which the API server
refuses. The plan may also replace resident pods, so `outdated` checks the list first. The operator
may use FederatedRounds from its memory, because `commit` checks that they are current before it
creates or deletes objects.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from fedoperator import errors
from fedoperator.api import admission
from fedoperator.api.base import Condition, timestamp
from fedoperator.api.round import Record, record_name, round_of
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.cluster import outdated
from fedoperator.cluster.api import Object
from fedoperator.cluster.client import Kubernetes, is_owned
from fedoperator.cluster.commit import Committer
from fedoperator.cluster.gangs import Gangs
from fedoperator.cluster.hubs import Hubs
from fedoperator.cluster.known import Known
from fedoperator.cluster.series import Seen
from fedoperator.cluster.telemetry import Telemetry
from fedoperator.cluster.workqueue import PAUSE, Key, Next
from fedoperator.objects import reading
from fedoperator.objects.labels import identity_of, is_copy, stays
from fedoperator.rounds import observed, summary
from fedoperator.rounds.decide import decide
from fedoperator.rounds.observed import Child, ChildState, Identity, Observed, Trouble

EXPLAINED = 20
"""Maximum number of Jobs whose events the operator reads in one reconciliation. If the first
EXPLAINED Jobs all wait for the same reason, the operator assumes this reason for the remaining
Jobs."""

FULL_PAUSE_FROM = 100
"""A training with at least this number of participants has the full `workqueue.PAUSE` between two
reconciliations."""

LEAST_PAUSE = 0.25
"""Minimum seconds between two reconciliations of a training with few participants."""

WATCHED = timedelta(hours=1)
"""Time after the end of a training in which Prometheus still gets metrics of its rounds and
participants."""

log = logging.getLogger(__name__)


class Reconciler:
    """Reconciles trainings and remembers their objects between two reconciliations."""

    def __init__(
        self,
        cluster: Kubernetes,
        committer: Committer,
        telemetry: Telemetry,
        hubs: Hubs,
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._cluster = cluster
        self._committer = committer
        self._telemetry = telemetry
        self._hubs = hubs
        self._clock = clock
        self._gangs = Gangs(committer)
        self._known: dict[Key, Known] = {}

    async def look(self, key: Key) -> Next:
        """Reconcile the training once. A reconciliation that raises errors.ClusterError does not
        undo its earlier writes."""
        try:
            return await self._look(key)
        except (errors.NameTaken, errors.Refused, errors.HubUnreachable) as error:
            # Write the error to the training's status, because only the user can solve the problem.
            # Read the training again, as this reconciliation may have changed it.
            await self._block(await self._cluster.training(*key), error.reason, str(error))
            raise

    async def _look(self, key: Key) -> Next:
        namespace, name = key
        listed = await self._cluster.jobs(namespace, name)
        try:
            read = await self._cluster.training(namespace, name)
        except errors.Gone:
            self._forget(key)
            return Next(gone=True)
        if "deletionTimestamp" in read["metadata"]:
            # Garbage collection deletes the training's Jobs; the training may stay until the last
            # Job is gone.
            self._forget(key)
            return Next()
        try:
            training = _parsed(read)
        except ValueError as error:
            await self._block(read, "InvalidSpec", str(error))
            return Next()
        if training.status.started_at is None:
            training = await self._recalled(training)
        now = self._clock()
        known = self._known_of(key, training.uid, now)
        recalled = known.recalled(training, now)
        records = () if _is_long_over(training, now) else await self._records(training, recalled)
        owned = [j for j in listed if is_owned(j, training.uid) and not is_copy(j, training.name)]
        children, lost_at = await self._children(training, records, owned, now)
        reports, since = await self._hubs.heard(key, training, owned, self._pods_of(training))
        seen = Observed(
            children=tuple(children),
            troubles=known.troubles.known(),
            reports=reports,
            heard_since=since,
        )
        try:
            plan = decide(training, records, seen, now)
        except Exception as error:
            # An exception of `decide` is a bug of the operator. The user must see the bug in the
            # training's status; the queue logs the exception and tries again.
            sentence = f"the operator has a bug ({type(error).__name__}); see its log for details"
            await self._block(read, "InternalError", sentence)
            raise
        names = outdated.jobs_to_read(training, records, seen, plan)
        await outdated.check(self._cluster, training, listed, names, known.gone)
        acted = await self._committer.commit(read, training, records, plan, known)
        ungrouped = await self._gangs.keep(training, owned)
        self._hubs.tell(key, plan)
        self._telemetry.seen(
            key,
            Seen(status=plan.status, rounds=training.spec.rounds, records=known.records),
        )
        soon = now if acted else known.troubles.wake_at()
        again = now + observed.OVERDUE if ungrouped else None
        moments = [moment for moment in (plan.wake_at, soon, lost_at, again) if moment is not None]
        return Next(wake_at=min(moments, default=None), pause=_pause(training))

    def _forget(self, key: Key) -> None:
        known = self._known.pop(key, None)
        if known is not None:
            self._gangs.forget(known.uid)
        self._hubs.forget(key)
        self._telemetry.forgotten(key)

    def _known_of(self, key: Key, uid: str, now: datetime) -> Known:
        """The operator's memory of the training with the uid `uid`; empty if the last training of
        this name had another uid."""
        known = self._known.get(key)
        if known is None or known.uid != uid:
            self._forget(key)
            known = self._known[key] = Known(uid, now)
        return known

    async def _records(self, training: Training, known: Sequence[Record]) -> Sequence[Record]:
        """The FederatedRounds of the previous, the current and the next round.

        `known` is complete if it has the record of the current round. Otherwise the records are
        read. The next round only begins after the current round was written as over, so the
        record of the next round is read last.
        """

        def read(number: int) -> Awaitable[Record | None]:
            name = record_name(training.name, number)
            return self._cluster.record(training.namespace, name, training.uid)

        number = training.status.round
        if any(record.spec.round == number for record in known):
            return [record for record in known if record.spec.round >= number - 1]
        found = list(await asyncio.gather(*map(read, range(max(0, number - 1), number + 1))))
        current = found[-1]
        if current is None or current.status.is_over:
            found.append(await read(number + 1))
        return [record for record in found if record is not None]

    async def _recalled(self, training: Training) -> Training:
        """The training with its status rebuilt from its FederatedRounds, if a user has erased the
        status.

        A new training has no records and is returned unchanged. The records are read one by one,
        because all records of a thousand participants would take gigabytes.
        """
        listed = await self._cluster.records(training.namespace, training.name)
        names = [r["metadata"]["name"] for r in listed if is_owned(r, training.uid)]
        numbers = (round_of(name, training.name) for name in names)
        for number in sorted(number for number in numbers if number is not None):
            name = record_name(training.name, number)
            record = await self._cluster.record(training.namespace, name, training.uid)
            if record is not None:
                training = summary.recalled(training, record)
        return training

    async def _children(
        self,
        training: Training,
        records: Sequence[Record],
        owned: Sequence[Object],
        now: datetime,
    ) -> tuple[list[Child], datetime | None]:
        """The state of each Job of the training, with facts from pods and events where the Job's
        status is not enough.

        Returns also the time at which the next of the Jobs' pods counts as lost, because no event
        reports a lost pod.
        """
        waited_for = set(_waited_for(records))
        # A resident pod may run other tasks than the task that its Job was created for.
        busy = {identity.participant for identity in waited_for}
        asked = {
            job["metadata"]["uid"]
            for job in owned
            if (identity := identity_of(job)) is not None
            and (identity in waited_for or (stays(job) and identity.participant in busy))
            and reading.wants_pods(job, now)
        }
        pods = await self._pods(training, asked) if asked else {}
        children: list[Child] = []
        told: list[Trouble | None] = []
        for job in owned:
            uid = job["metadata"]["uid"]
            child = reading.child(job, pods.get(uid, ()))
            if child is None:
                continue
            child = reading.with_its_nodes(child, pods.get(uid, ()), now)
            child = reading.with_its_sidecars(child, pods.get(uid, ()), now)
            child = reading.with_its_gateway(child, job, now)
            if uid in asked and child.trouble is None and child.state is ChildState.PENDING:
                if len(told) < EXPLAINED:
                    events = await self._events(training.namespace, job, pods.get(uid, ()))
                    child = reading.child(job, pods.get(uid, ()), events or ()) or child
                    # Read no more events after a failed read, as each further read may take as
                    # long.
                    told += [child.trouble] if events is not None else [None] * EXPLAINED
                elif len(set(told)) == 1:
                    child = replace(child, trouble=told[0])
            children.append(child)
        lost_at = reading.lost_at(pod for of_one in pods.values() for pod in of_one)
        return children, lost_at if lost_at is not None and lost_at > now else None

    def _pods_of(self, training: Training) -> Callable[[str], Awaitable[Sequence[Object]]]:
        async def pods(uid: str) -> Sequence[Object]:
            return (await self._pods(training, {uid})).get(uid, [])

        return pods

    async def _pods(self, training: Training, jobs: set[str]) -> Mapping[str, list[Object]]:
        """Uid of a Job → its pods, from one list of the pods of all `jobs`."""
        pods: dict[str, list[Object]] = defaultdict(list)
        for pod in await self._cluster.pods(training.namespace, training.name, jobs):
            for reference in pod["metadata"].get("ownerReferences") or []:
                if reference.get("controller") and reference.get("uid") in jobs:
                    pods[reference["uid"]].append(pod)
        return pods

    async def _events(
        self, namespace: str, job: Object, pods: Sequence[Object]
    ) -> list[Object] | None:
        """The events about a Job and one of its pods, which report, for example, that a volume
        cannot be mounted.

        None if the events cannot be read; only the reason why a pod waits depends on events.
        """
        events: list[Object] = []
        try:
            for document in (job, *pods[:1]):
                events += await self._cluster.events(namespace, document["metadata"]["uid"])
        except errors.ClusterError as error:
            log.warning("events not read", extra={"namespace": namespace, "said": str(error)})
            return None
        return events

    async def _block(self, read: Object, reason: str, message: str) -> None:
        """Set the training's status to Blocked for a problem that `decide` has not reported."""
        old = TrainingStatus.model_validate(read.get("status") or {})
        if old.terminal or "deletionTimestamp" in read["metadata"]:
            return
        generation, now = read["metadata"].get("generation", 1), timestamp(self._clock())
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
        self._telemetry.seen((meta["namespace"], meta["name"]), Seen(status=status))


def _is_long_over(training: Training, now: datetime) -> bool:
    """Whether the training ended more than WATCHED ago, so that Prometheus gets no metrics of its
    rounds. The FederatedRounds of a thousand participants take 6 MB of the operator's memory, and
    finished trainings may stay in the cluster for years."""
    ended = training.status.finished_at
    return training.status.terminal and ended is not None and now - ended > WATCHED


def _pause(training: Training) -> float:
    """Seconds between two reconciliations of a training. Few participants cause few events, so the
    pause of a small training is shorter."""
    return min(PAUSE, max(LEAST_PAUSE, PAUSE * len(training.spec.participants) / FULL_PAUSE_FROM))


def _parsed(read: Object) -> Training:
    """Parse the training. Raises ValueError with all problems of a spec that is new or was invalid.

    The API server refuses nearly all invalid specs. `_parsed` finds the problems of a spec that the
    CRD's rules cannot express.
    """
    status = read.get("status") or {}
    is_new = status.get("observedGeneration") != read["metadata"].get("generation")
    if is_new or status.get("reason") == "InvalidSpec":
        found = [str(problem) for problem in admission.problems(None, read)]
        if found:
            raise ValueError("; ".join(found))
    return Training.from_object(read)


def _waited_for(records: Sequence[Record]) -> Iterator[Identity]:
    """The attempts whose results are not in the FederatedRounds yet."""
    for record in records:
        for role, a in record.status.work():
            if a.is_live or a.state == "Suspended":
                yield Identity(role, record.spec.round, a.name, a.attempt)
