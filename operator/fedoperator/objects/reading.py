"""Reads the state of a Job from the Job, its pods and their events.

The conditions of a failed Job give the reason, and stay when its pods are deleted (KEP-3329). The
termination message of a failed pod has the full reason of the failure."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from fedoperator.api.scheduling import QUEUE_LABEL
from fedoperator.objects.labels import (
    INDEX_ANNOTATION,
    MADE_OF,
    SITE_LABEL,
    identity_of,
    is_remote,
    stays,
)
from fedoperator.objects.remote import Progress
from fedoperator.objects.reported import progress_of
from fedoperator.rounds.observed import (
    OVERDUE,
    SIDECAR,
    Child,
    ChildState,
    Failure,
    Identity,
    Report,
    Trouble,
)
from fedtrain.contract import Exit, Message, Role, parted_id

LOST = timedelta(minutes=2)
"""Time after which a pod that should have ended counts as lost with its node. With
podReplacementPolicy Failed, the Job of a lost pod would wait for ever."""


def child(
    job: Mapping[str, Any],
    pods: Sequence[Mapping[str, Any]] = (),
    events: Sequence[Mapping[str, Any]] = (),
) -> Child | None:
    """The state of a Job's task, read from the Job, its pods and their events; None if the Job has
    no fedtrain task."""
    identity = identity_of(job)
    if identity is None:
        return None
    meta, status = job["metadata"], job.get("status") or {}
    conditions = {c["type"]: c for c in status.get("conditions") or [] if c["status"] == "True"}
    # A Job with a pod on a dead node gets the condition FailureTarget or SuccessCriteriaMet, but
    # never Failed or Complete.
    failed = conditions.get("FailureTarget") or conditions.get("Failed")
    succeeded = conditions.get("SuccessCriteriaMet") or conditions.get("Complete")
    found = Child(
        identity=identity,
        name=meta["name"],
        uid=meta["uid"],
        nodes=_nodes(job),
        created_at=parse_time(meta["creationTimestamp"]),
        ended_at=_since(failed or succeeded),
        deleting="deletionTimestamp" in meta,
        resident=stays(job),
        made_of=(meta.get("annotations") or {}).get(MADE_OF, ""),
    )
    if is_suspended(job) and not (failed or succeeded):
        return replace(found, trouble=_queued(job), queued=True)
    if is_remote(job):
        return with_progress(found, progress_of(job))
    if failed and not _ours_succeeded(identity.role, pods, _nodes(job)):
        failure, trouble, result = _failure(failed, pods, identity.role)
        state = ChildState.FAILED
        return replace(found, state=state, failure=failure, trouble=trouble, result=result)
    if succeeded or failed:
        result = next((m.result for m in _messages(pods) if m.result), None)
        cut_off = _cut_off(pods) if result is None else None
        return replace(found, state=ChildState.SUCCEEDED, trouble=cut_off, result=result)
    if is_ready(job):
        return replace(found, state=ChildState.READY)
    return replace(found, trouble=_waiting(pods, events))


def with_progress(found: Child, progress: Progress) -> Child:
    """The state of a task that a site works on, as the site or the gateway has last reported it."""
    state, reason, failure = ChildState(progress.state), progress.reason, None
    if state is ChildState.FAILED:
        failure = failure_of_exit(progress.exit)
        reason = reason or "Failed"
    trouble = Trouble(reason=reason, message=progress.message) if reason else None
    return replace(found, state=state, failure=failure, trouble=trouble, result=progress.result)


def with_its_gateway(found: Child, job: Mapping[str, Any], now: datetime) -> Child:
    """Add a Trouble if no gateway has written a status into a remote Job."""
    reported = is_suspended(job) or job.get("status")
    if not is_remote(job) or reported or now - found.created_at < OVERDUE:
        return found
    site = job["metadata"]["labels"].get(SITE_LABEL)
    sentence = f"no gateway offers the work to the site {site!r}; set gateway.host in the chart"
    return replace(found, trouble=Trouble(reason="GatewayMissing", message=sentence))


def _ours_succeeded(role: Role, pods: Iterable[Mapping[str, Any]], nodes: int) -> bool:
    """Whether fedtrain's own containers succeeded, even if an injected sidecar failed when it was
    stopped."""
    ours = (
        status["state"].get("terminated")
        for pod in pods
        for status in (pod.get("status") or {}).get("containerStatuses") or []
        if status.get("name") == str(role) and status.get("state")
    )
    return len([ended for ended in ours if ended and ended.get("exitCode") == 0]) >= nodes


def _since(condition: Mapping[str, Any] | None) -> datetime | None:
    text = condition.get("lastTransitionTime") if condition is not None else None
    return parse_time(text) if text else None


def lost_at(pods: Iterable[Mapping[str, Any]]) -> datetime | None:
    return min((due + LOST for pod in pods if (due := _due(pod)) is not None), default=None)


def _due(pod: Mapping[str, Any]) -> datetime | None:
    """When a deleted pod must have ended, or None if the pod was not deleted or has ended."""
    told = pod["metadata"].get("deletionTimestamp")
    ended = (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed")
    return None if told is None or ended else parse_time(told)


def with_its_nodes(found: Child, pods: Sequence[Mapping[str, Any]], now: datetime) -> Child:
    """The state of a Job; a Job with a pod on a node that no longer answers has the state
    FAILED."""
    for pod in pods:
        meta, due = pod["metadata"], _due(pod)
        if found.finished or due is None or now - due < LOST:
            continue
        node = (pod.get("spec") or {}).get("nodeName", "")
        by = meta["deletionTimestamp"]
        text = f"pod {meta['name']} was to end by {by}, and its node {node} does not answer"
        trouble = Trouble(reason="NodeLost", message=text)
        return replace(found, state=ChildState.FAILED, failure=Failure.FREE, trouble=trouble)
    return found


def with_its_sidecars(found: Child, pods: Sequence[Mapping[str, Any]], now: datetime) -> Child:
    """Add a Trouble if an injected sidecar still runs after fedtrain's container."""
    for pod in pods if found.state is ChildState.PENDING else ():
        containers = (pod.get("status") or {}).get("containerStatuses") or []
        states = {str(c["name"]): c.get("state") or {} for c in containers}
        ended = (states.get(str(found.identity.role), {}).get("terminated") or {}).get("finishedAt")
        running = next((name for name, state in states.items() if "running" in state), None)
        if running is None or ended is None or now - parse_time(ended) < OVERDUE:
            continue
        sentence = (
            f"container {running!r} does not end, and so its pod never does; have it injected"
        )
        remedy = "as a native sidecar (an init container that restarts), or not at all"
        return replace(found, trouble=Trouble(reason=SIDECAR, message=f"{sentence} {remedy}"))
    return found


_ID_LIMIT = 128
"""Limit for the id of a task and for the uid of a Job, in characters."""


def report(name: str, said: Mapping[str, Any], since: datetime) -> Report | None:
    """Parse a report of the hub on one task; None if the report is invalid."""
    try:
        role, number, participant, attempt = parted_id(name)
        state = ChildState(said["state"])
        carrier = str(said["carrier"])
    except (KeyError, TypeError, ValueError):
        return None
    if len(name) > _ID_LIMIT or len(carrier) > _ID_LIMIT:
        return None
    result = said.get("result")
    failure = trouble = None
    if state is ChildState.FAILED:
        code = said.get("exit")
        failure = failure_of_exit(code if isinstance(code, int) else None)
        told = (str(said.get("reason") or "Failed"), str(said.get("message") or ""))
        trouble = Trouble(reason=told[0][:80], message=told[1][:2048])
    return Report(
        identity=Identity(role, number, participant, attempt),
        carrier=carrier,
        state=state,
        since=since,
        failure=failure,
        trouble=trouble,
        result=result if isinstance(result, Mapping) else None,
        expired=said.get("expired") is True,
    )


def is_over(job: Mapping[str, Any]) -> bool:
    """Whether a Job is over. The conditions FailureTarget and SuccessCriteriaMet are enough, as a
    Job on a dead node never gets Failed or Complete (KEP-3998)."""
    conditions = (job.get("status") or {}).get("conditions") or []
    over = {"FailureTarget", "Failed", "SuccessCriteriaMet", "Complete"}
    return any(c["type"] in over and c["status"] == "True" for c in conditions)


def wants_pods(job: Mapping[str, Any], now: datetime) -> bool:
    """Whether the pods of a Job must be read, too: if the Job is over, or overdue and not ready.
    The operator cannot read the pods at a site, which are in another cluster."""
    if is_remote(job):
        return False
    if is_over(job):
        return True
    if is_ready(job) or is_suspended(job):
        return False
    return now - parse_time(job["metadata"]["creationTimestamp"]) >= OVERDUE


def _nodes(job: Mapping[str, Any]) -> int:
    return job["spec"].get("parallelism") or 1


def is_ready(job: Mapping[str, Any]) -> bool:
    """Whether all pods of a Job run or have succeeded; in a sharded aggregation, one pod may end
    before another starts."""
    status = job.get("status") or {}
    return (status.get("ready") or 0) + (status.get("succeeded") or 0) >= _nodes(job)


def is_suspended(job: Mapping[str, Any]) -> bool:
    return bool(job["spec"].get("suspend"))


def _queued(job: Mapping[str, Any]) -> Trouble:
    queue = (job["metadata"].get("labels") or {}).get(QUEUE_LABEL)
    if queue is None:
        sentence = (
            "somebody has suspended the Job; the Job goes on when its own spec.suspend is false"
        )
        return Trouble(reason="JobSuspended", message=sentence)
    sentence = f"waits in the queue {queue!r}; `kubectl get workloads.kueue.x-k8s.io` says for what"
    return Trouble(reason="Queued", message=sentence)


def parse_time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


_OF_THE_SCRIPT = frozenset({Role.INIT, Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE, Role.ALONE})

_CODES = frozenset(int(code) for code in Exit)


def failure_of_exit(code: int | None) -> Failure:
    by_code = {
        Exit.CONTRACT: Failure.CONTRACT,
        Exit.DATA: Failure.DATA,
        Exit.VERDICTS: Failure.VERDICTS,
        Exit.EXCHANGE: Failure.FREE,
    }
    if code is None or code not in _CODES:
        return Failure.COUNTED
    return by_code.get(Exit(code), Failure.COUNTED)


def exit_of_failure(failure: Failure | None) -> Exit:
    """The exit code that stands for a kind of failure; `failure_of_exit` translates it back."""
    by_failure = {
        Failure.CONTRACT: Exit.CONTRACT,
        Failure.DATA: Exit.DATA,
        Failure.VERDICTS: Exit.VERDICTS,
        Failure.FREE: Exit.EXCHANGE,
    }
    return Exit.TRY_AGAIN if failure is None else by_failure.get(failure, Exit.TRY_AGAIN)


def reason_of_exit(code: int) -> str:
    """The CamelCase name of an exit code, for a process without a termination message."""
    return Exit(code).name.title().replace("_", "") if code in _CODES else "Failed"


def _messages(pods: Iterable[Mapping[str, Any]]) -> list[Message]:
    told = (Message.decode(s.get("message") or "") for s in _terminated(sorted(pods, key=_index)))
    return [message for message in told if message is not None]


def _cut_off(pods: Iterable[Mapping[str, Any]]) -> Trouble | None:
    """A Trouble if the kubelet has cut off a task's result. The kubelet keeps 12 KiB of termination
    messages for all containers of a pod."""
    for pod in pods:
        said = [state.get("message") or "" for state in _terminated([pod])]
        if not any(text.startswith('{"') and Message.decode(text) is None for text in said):
            continue
        kinds = ("containers", "initContainers", "ephemeralContainers")
        count = sum(len((pod.get("spec") or {}).get(kind) or []) for kind in kinds)
        sentence = (
            f"the kubelet cut the result off, as the pod has {count} containers; inject fewer"
        )
        return Trouble(reason="ResultCut", message=sentence)
    return None


def _index(pod: Mapping[str, Any]) -> int:
    annotations = pod.get("metadata", {}).get("annotations") or {}
    text = str(annotations.get(INDEX_ANNOTATION, ""))
    # A user who may edit pods may have written any text into the index annotation of a pod.
    return int(text) if re.fullmatch("[0-9]{1,9}", text) else 0


def _terminated(pods: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    return [
        status["state"]["terminated"]
        for pod in pods
        for status in (pod.get("status") or {}).get("containerStatuses") or []
        if (status.get("state") or {}).get("terminated")
    ]


def _ends(pods: Iterable[Mapping[str, Any]]) -> list[tuple[Mapping[str, Any], Message | None]]:
    """The final states of the failed containers, each with its termination message, in the order in
    which the containers ended.

    Times are in whole seconds; within a second, containers with the reason Terminated come last."""
    ends = [(s, Message.decode(s.get("message") or "")) for s in _terminated(pods)]

    def order(end: tuple[Mapping[str, Any], Message | None]) -> tuple[str, bool]:
        state, message = end
        return state.get("finishedAt") or "", message is not None and message.reason == "Terminated"

    return sorted((end for end in ends if end[0].get("exitCode")), key=order)


def _failure(
    condition: Mapping[str, Any], pods: Sequence[Mapping[str, Any]], role: Role
) -> tuple[Failure, Trouble, Mapping[str, Any] | None]:
    text = condition.get("message") or ""
    reason = condition.get("reason") or "Failed"
    code = re.search(r"exit code (\d+)", text)
    if reason == "PodFailurePolicy" and code is None:
        return Failure.FREE, Trouble(reason="Disrupted", message=text), None
    if reason == "DeadlineExceeded":
        # The Job ran for activeDeadlineSeconds after it started or was resumed.
        return Failure.FREE, Trouble(reason=reason, message=text), None
    wanted = int(code.group(1)) if code else None
    if wanted in (None, Exit.TRY_AGAIN) and (by_kubelet := _ended_by_kubelet(pods, role)):
        return *by_kubelet, None
    # The container that failed first has caused the Job's failure; later containers ended after
    # SIGTERM.
    ends = (end for end in _ends(pods) if wanted in (None, end[0]["exitCode"]))
    guilty, message = next(ends, (None, None))
    if guilty and message:
        trouble = Trouble(reason=message.reason, message=message.message)
        return failure_of_exit(guilty["exitCode"]), trouble, message.result
    if wanted is not None:
        trouble = Trouble(reason=reason_of_exit(wanted), message=text)
        return failure_of_exit(wanted), trouble, None
    if guilty:
        said = guilty.get("reason") or "Error"
        sentence = f"a container ended with exit code {guilty['exitCode']} ({said})"
        if said == "OOMKilled":
            sentence += f"; raise {_field(role)}.resources.limits.memory"
        return Failure.COUNTED, Trouble(reason=said, message=sentence), None
    return Failure.COUNTED, Trouble(reason=reason, message=text), None


_RESTARTED = frozenset({"Unknown", "ContainerStatusUnknown"})
"""Reasons that containerd and the kubelet give for containers whose node went down."""


def _ended_by_kubelet(
    pods: Sequence[Mapping[str, Any]], role: Role
) -> tuple[Failure, Trouble] | None:
    """Why a kubelet has refused or lost a pod, or has evicted a pod that exceeded its own storage
    limit."""
    for pod in pods:
        status = pod.get("status") or {}
        if status.get("phase") != "Failed":
            continue
        evicted = status.get("reason") == "Evicted"  # an evicted pod may have no ended containers
        if not evicted and any(e.get("reason") in _RESTARTED for e in _terminated([pod])):
            node = (pod.get("spec") or {}).get("nodeName", "")
            text = f"node {node} has restarted, or lost a container that ran there"
            return Failure.FREE, Trouble(reason="NodeLost", message=text)
        if (injected := _failed_before_ours(status)) is not None:
            return Failure.FREE, injected
        said = (status.get("message") or "").strip()
        if evicted:
            text = f"{said.rstrip('.')}; write less, or raise that limit of {_field(role)}"
            return Failure.COUNTED, Trouble(reason="Evicted", message=text)
        # A kubelet that refuses a pod gives the reason OutOfcpu, or UnexpectedAdmissionError for a
        # device.
        if status.get("reason") and not status.get("containerStatuses"):
            text = f"{status['reason']}: {said}"
            return Failure.FREE, Trouble(reason="PodRejected", message=text)
    return None


def _failed_before_ours(status: Mapping[str, Any]) -> Trouble | None:
    """The failure of an injected init container, which keeps fedtrain's container from running."""
    if _terminated([{"status": status}]):
        return None
    for container in status.get("initContainerStatuses") or []:
        ended = (container.get("state") or {}).get("terminated") or {}
        if ended.get("exitCode"):
            text = (
                f"init container {container['name']!r}, which is injected into the pod, ended with"
            )
            text += f" exit code {ended['exitCode']}; its log says why"
            return Trouble(reason="InitContainerFailed", message=text)
    return None


def _field(role: Role) -> str:
    """The field of the training's spec that sets the resources of pods with this role."""
    return "trainer" if role in _OF_THE_SCRIPT else "aggregation"


_FORBIDDEN = re.compile('^.*?Error creating: pods "[^"]*" is forbidden: ')
"""The beginning of an event's message about a pod that a quota or policy refuses. The operator
removes this text, as the pod's name changes with every try."""

_IMAGE = {"ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull"}


def _waiting(
    pods: Sequence[Mapping[str, Any]], events: Sequence[Mapping[str, Any]]
) -> Trouble | None:
    """Why a Job is not ready: from its pods' status, or else from the last Warning event."""
    for pod in pods:
        status = pod.get("status") or {}
        for container in status.get("containerStatuses") or []:
            waiting = (container.get("state") or {}).get("waiting") or {}
            reason = waiting.get("reason", "")
            if reason in _IMAGE:
                image = container.get("image", "")
                # Do not quote the kubelet's message: it changes with every pull, and the training's
                # status would change with it.
                sentence = f"image {image!r} cannot be pulled; check its name, its registry and"
                return Trouble(reason="ImagePullFailed", message=f"{sentence} imagePullSecrets")
            if reason and reason not in ("ContainerCreating", "PodInitializing"):
                return Trouble(reason=reason, message=waiting.get("message") or reason)
        for condition in status.get("conditions") or []:
            if condition["type"] == "PodScheduled" and condition["status"] == "False":
                text = condition.get("message") or ""
                claim = re.search(r'persistentvolumeclaim "([^"]+)" not found', text)
                if claim:
                    sentence = f"PersistentVolumeClaim {claim.group(1)!r} does not exist; create it"
                    return Trouble(reason="ClaimMissing", message=sentence)
                return Trouble(reason=condition.get("reason") or "Unschedulable", message=text)
    failed = [e for e in events if e.get("type") == "Warning"]
    if failed:
        last = max(failed, key=lambda e: e.get("lastTimestamp") or e.get("eventTime") or "")
        text = _FORBIDDEN.sub("", last.get("message") or "")
        return Trouble(reason=last.get("reason") or "Waiting", message=text)
    for pod in pods:
        scheduler = (pod.get("spec") or {}).get("schedulerName")
        conditions = (pod.get("status") or {}).get("conditions") or []
        if scheduler and not any(c["type"] == "PodScheduled" for c in conditions):
            sentence = (
                f"no scheduler has looked at pod {pod['metadata']['name']}; is there one named"
            )
            return Trouble(reason="NoScheduler", message=f"{sentence} {scheduler!r}?")
    return None
