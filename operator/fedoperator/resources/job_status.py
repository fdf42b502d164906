"""Reads the state of a Job from the Job, its pods and their events.

The conditions of a failed Job give the reason, and stay when its pods are deleted (KEP-3329). The
termination message of a failed pod has the full reason of the failure."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from fedoperator.api.scheduling import QUEUE_LABEL
from fedoperator.resources.labels import (
    INDEX_ANNOTATION,
    SITE_LABEL,
    SPEC_HASH_ANNOTATION,
    attempt_key,
    is_remote,
    is_resident,
)
from fedoperator.resources.remote_job_status import read_progress
from fedoperator.resources.site_protocol import Progress
from fedoperator.rounds.observed import (
    SIDECAR_RUNS,
    STARTUP_GRACE,
    AttemptKey,
    Failure,
    HubReport,
    Problem,
    WorkloadState,
    WorkloadStatus,
)
from fedtrain.contract import Exit, Message, Role, parse_task_id

POD_LOST_AFTER = timedelta(minutes=2)
"""Time after which a pod that should have ended counts as lost with its node. With
podReplacementPolicy Failed, the Job of a lost pod would wait for ever."""


def read_job(
    job: Mapping[str, Any],
    pods: Sequence[Mapping[str, Any]] = (),
    events: Sequence[Mapping[str, Any]] = (),
) -> WorkloadStatus | None:
    """The state of a Job's task, read from the Job, its pods and their events; None if the Job has
    no fedtrain task."""
    identity = attempt_key(job)
    if identity is None:
        return None
    meta, status = job["metadata"], job.get("status") or {}
    conditions = {c["type"]: c for c in status.get("conditions") or [] if c["status"] == "True"}
    # A Job with a pod on a dead node gets the condition FailureTarget or SuccessCriteriaMet, but
    # never Failed or Complete.
    failed = conditions.get("FailureTarget") or conditions.get("Failed")
    succeeded = conditions.get("SuccessCriteriaMet") or conditions.get("Complete")
    workload = WorkloadStatus(
        key=identity,
        name=meta["name"],
        uid=meta["uid"],
        nodes=_nodes(job),
        created_at=parse_time(meta["creationTimestamp"]),
        ended_at=_transition_time(failed or succeeded),
        deleting="deletionTimestamp" in meta,
        resident=is_resident(job),
        spec_hash=(meta.get("annotations") or {}).get(SPEC_HASH_ANNOTATION, ""),
    )
    if is_suspended(job) and not (failed or succeeded):
        return replace(workload, problem=_explain_suspension(job), queued=True)
    if is_remote(job):
        return apply_progress(workload, read_progress(job))
    if failed and not _have_own_containers_succeeded(identity.role, pods, _nodes(job)):
        failure, problem, result = _classify_failure(failed, pods, identity.role)
        state = WorkloadState.FAILED
        return replace(workload, state=state, failure=failure, problem=problem, result=result)
    if succeeded or failed:
        result = next((m.result for m in _termination_messages(pods) if m.result), None)
        truncated = _detect_truncated_result(pods) if result is None else None
        return replace(workload, state=WorkloadState.SUCCEEDED, problem=truncated, result=result)
    if is_ready(job):
        return replace(workload, state=WorkloadState.READY)
    return replace(workload, problem=_explain_pending(pods, events))


def apply_progress(workload: WorkloadStatus, progress: Progress) -> WorkloadStatus:
    """The state of a task that a site works on, as the site or the gateway has last reported it."""
    state, reason, failure = WorkloadState(progress.state), progress.reason, None
    if state is WorkloadState.FAILED:
        failure = failure_for_exit_code(progress.exit)
        reason = reason or "Failed"
    problem = Problem(reason=reason, message=progress.message) if reason else None
    return replace(workload, state=state, failure=failure, problem=problem, result=progress.result)


def detect_missing_gateway(
    workload: WorkloadStatus, job: Mapping[str, Any], now: datetime
) -> WorkloadStatus:
    """Add a Trouble if no gateway has written a status into a remote Job."""
    reported = is_suspended(job) or job.get("status")
    if not is_remote(job) or reported or now - workload.created_at < STARTUP_GRACE:
        return workload
    site = job["metadata"]["labels"].get(SITE_LABEL)
    message = f"no gateway offers the work to the site {site!r}; set gateway.host in the chart"
    return replace(workload, problem=Problem(reason="GatewayMissing", message=message))


def _have_own_containers_succeeded(
    role: Role, pods: Iterable[Mapping[str, Any]], nodes: int
) -> bool:
    """Whether fedtrain's own containers succeeded, even if an injected sidecar failed when it was
    stopped."""
    ours = (
        status["state"].get("terminated")
        for pod in pods
        for status in (pod.get("status") or {}).get("containerStatuses") or []
        if status.get("name") == str(role) and status.get("state")
    )
    return len([ended for ended in ours if ended and ended.get("exitCode") == 0]) >= nodes


def _transition_time(condition: Mapping[str, Any] | None) -> datetime | None:
    text = condition.get("lastTransitionTime") if condition is not None else None
    return parse_time(text) if text else None


def next_pod_lost_at(pods: Iterable[Mapping[str, Any]]) -> datetime | None:
    return min(
        (due + POD_LOST_AFTER for pod in pods if (due := _termination_deadline(pod)) is not None),
        default=None,
    )


def _termination_deadline(pod: Mapping[str, Any]) -> datetime | None:
    """When a deleted pod must have ended, or None if the pod was not deleted or has ended."""
    deadline = pod["metadata"].get("deletionTimestamp")
    ended = (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed")
    return None if deadline is None or ended else parse_time(deadline)


def detect_lost_node(
    workload: WorkloadStatus, pods: Sequence[Mapping[str, Any]], now: datetime
) -> WorkloadStatus:
    """The state of a Job; a Job with a pod on a node that no longer answers has the state
    FAILED."""
    for pod in pods:
        meta, due = pod["metadata"], _termination_deadline(pod)
        if workload.finished or due is None or now - due < POD_LOST_AFTER:
            continue
        node = (pod.get("spec") or {}).get("nodeName", "")
        deadline = meta["deletionTimestamp"]
        text = f"pod {meta['name']} was to end by {deadline}, and its node {node} does not answer"
        problem = Problem(reason="NodeLost", message=text)
        return replace(workload, state=WorkloadState.FAILED, failure=Failure.FREE, problem=problem)
    return workload


def detect_stuck_sidecar(
    workload: WorkloadStatus, pods: Sequence[Mapping[str, Any]], now: datetime
) -> WorkloadStatus:
    """Add a Trouble if an injected sidecar still runs after fedtrain's container."""
    for pod in pods if workload.state is WorkloadState.PENDING else ():
        containers = (pod.get("status") or {}).get("containerStatuses") or []
        states = {str(c["name"]): c.get("state") or {} for c in containers}
        ended = (states.get(str(workload.key.role), {}).get("terminated") or {}).get("finishedAt")
        running = next((name for name, state in states.items() if "running" in state), None)
        if running is None or ended is None or now - parse_time(ended) < STARTUP_GRACE:
            continue
        message = f"container {running!r} does not end, and so its pod never does; have it injected"
        remedy = "as a native sidecar (an init container that restarts), or not at all"
        return replace(
            workload, problem=Problem(reason=SIDECAR_RUNS, message=f"{message} {remedy}")
        )
    return workload


_ID_LIMIT = 128
"""Limit for the id of a task and for the uid of a Job, in characters."""


def parse_hub_report(task_id: str, entry: Mapping[str, Any], since: datetime) -> HubReport | None:
    """Parse a report of the hub on one task; None if the report is invalid."""
    try:
        role, number, participant, attempt = parse_task_id(task_id)
        state = WorkloadState(entry["state"])
        job_uid = str(entry["carrier"])
    except (KeyError, TypeError, ValueError):
        return None
    if len(task_id) > _ID_LIMIT or len(job_uid) > _ID_LIMIT:
        return None
    result = entry.get("result")
    failure = problem = None
    if state is WorkloadState.FAILED:
        code = entry.get("exit")
        failure = failure_for_exit_code(code if isinstance(code, int) else None)
        details = (str(entry.get("reason") or "Failed"), str(entry.get("message") or ""))
        problem = Problem(reason=details[0][:80], message=details[1][:2048])
    return HubReport(
        key=AttemptKey(role, number, participant, attempt),
        job_uid=job_uid,
        state=state,
        since=since,
        failure=failure,
        problem=problem,
        result=result if isinstance(result, Mapping) else None,
        expired=entry.get("expired") is True,
    )


def is_finished(job: Mapping[str, Any]) -> bool:
    """Whether a Job is over. The conditions FailureTarget and SuccessCriteriaMet are enough, as a
    Job on a dead node never gets Failed or Complete (KEP-3998)."""
    conditions = (job.get("status") or {}).get("conditions") or []
    over = {"FailureTarget", "Failed", "SuccessCriteriaMet", "Complete"}
    return any(c["type"] in over and c["status"] == "True" for c in conditions)


def needs_pods(job: Mapping[str, Any], now: datetime) -> bool:
    """Whether the pods of a Job must be read, too: if the Job is over, or overdue and not ready.
    The operator cannot read the pods at a site, which are in another cluster."""
    if is_remote(job):
        return False
    if is_finished(job):
        return True
    if is_ready(job) or is_suspended(job):
        return False
    return now - parse_time(job["metadata"]["creationTimestamp"]) >= STARTUP_GRACE


def _nodes(job: Mapping[str, Any]) -> int:
    return job["spec"].get("parallelism") or 1


def is_ready(job: Mapping[str, Any]) -> bool:
    """Whether all pods of a Job run or have succeeded; in a sharded aggregation, one pod may end
    before another starts."""
    status = job.get("status") or {}
    return (status.get("ready") or 0) + (status.get("succeeded") or 0) >= _nodes(job)


def is_suspended(job: Mapping[str, Any]) -> bool:
    return bool(job["spec"].get("suspend"))


def _explain_suspension(job: Mapping[str, Any]) -> Problem:
    queue = (job["metadata"].get("labels") or {}).get(QUEUE_LABEL)
    if queue is None:
        message = (
            "somebody has suspended the Job; the Job goes on when its own spec.suspend is false"
        )
        return Problem(reason="JobSuspended", message=message)
    message = f"waits in the queue {queue!r}; `kubectl get workloads.kueue.x-k8s.io` says for what"
    return Problem(reason="Queued", message=message)


def parse_time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


_SCRIPT_ROLES = frozenset({Role.INIT, Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE, Role.ALONE})

_EXIT_CODES = frozenset(int(code) for code in Exit)


def failure_for_exit_code(code: int | None) -> Failure:
    by_code = {
        Exit.CONTRACT: Failure.CONTRACT,
        Exit.DATA: Failure.DATA,
        Exit.VERDICTS: Failure.VERDICTS,
        Exit.EXCHANGE: Failure.FREE,
    }
    if code is None or code not in _EXIT_CODES:
        return Failure.COUNTED
    return by_code.get(Exit(code), Failure.COUNTED)


def exit_code_for_failure(failure: Failure | None) -> Exit:
    """The exit code that stands for a kind of failure; `failure_for_exit_code` translates it back."""
    by_failure = {
        Failure.CONTRACT: Exit.CONTRACT,
        Failure.DATA: Exit.DATA,
        Failure.VERDICTS: Exit.VERDICTS,
        Failure.FREE: Exit.EXCHANGE,
    }
    return Exit.TRY_AGAIN if failure is None else by_failure.get(failure, Exit.TRY_AGAIN)


def reason_for_exit_code(code: int) -> str:
    """The CamelCase name of an exit code, for a process without a termination message."""
    return Exit(code).name.title().replace("_", "") if code in _EXIT_CODES else "Failed"


def _termination_messages(pods: Iterable[Mapping[str, Any]]) -> list[Message]:
    decoded = (
        Message.decode(s.get("message") or "")
        for s in _terminated_states(sorted(pods, key=_completion_index))
    )
    return [message for message in decoded if message is not None]


def _detect_truncated_result(pods: Iterable[Mapping[str, Any]]) -> Problem | None:
    """A Trouble if the kubelet has cut off a task's result. The kubelet keeps 12 KiB of termination
    messages for all containers of a pod."""
    for pod in pods:
        texts = [state.get("message") or "" for state in _terminated_states([pod])]
        if not any(text.startswith('{"') and Message.decode(text) is None for text in texts):
            continue
        kinds = ("containers", "initContainers", "ephemeralContainers")
        count = sum(len((pod.get("spec") or {}).get(kind) or []) for kind in kinds)
        message = f"the kubelet cut the result off, as the pod has {count} containers; inject fewer"
        return Problem(reason="ResultCut", message=message)
    return None


def _completion_index(pod: Mapping[str, Any]) -> int:
    annotations = pod.get("metadata", {}).get("annotations") or {}
    text = str(annotations.get(INDEX_ANNOTATION, ""))
    # A user who may edit pods may have written any text into the index annotation of a pod.
    return int(text) if re.fullmatch("[0-9]{1,9}", text) else 0


def _terminated_states(pods: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    return [
        status["state"]["terminated"]
        for pod in pods
        for status in (pod.get("status") or {}).get("containerStatuses") or []
        if (status.get("state") or {}).get("terminated")
    ]


def _failed_containers(
    pods: Iterable[Mapping[str, Any]],
) -> list[tuple[Mapping[str, Any], Message | None]]:
    """The final states of the failed containers, each with its termination message, in the order in
    which the containers ended.

    Times are in whole seconds; within a second, containers with the reason Terminated come last."""
    ends = [(s, Message.decode(s.get("message") or "")) for s in _terminated_states(pods)]

    def order(end: tuple[Mapping[str, Any], Message | None]) -> tuple[str, bool]:
        state, message = end
        return state.get("finishedAt") or "", message is not None and message.reason == "Terminated"

    return sorted((end for end in ends if end[0].get("exitCode")), key=order)


def _classify_failure(
    condition: Mapping[str, Any], pods: Sequence[Mapping[str, Any]], role: Role
) -> tuple[Failure, Problem, Mapping[str, Any] | None]:
    text = condition.get("message") or ""
    reason = condition.get("reason") or "Failed"
    code = re.search(r"exit code (\d+)", text)
    if reason == "PodFailurePolicy" and code is None:
        return Failure.FREE, Problem(reason="Disrupted", message=text), None
    if reason == "DeadlineExceeded":
        # The Job ran for activeDeadlineSeconds after it started or was resumed.
        return Failure.FREE, Problem(reason=reason, message=text), None
    wanted = int(code.group(1)) if code else None
    if wanted in (None, Exit.TRY_AGAIN) and (by_kubelet := _classify_kubelet_failure(pods, role)):
        return *by_kubelet, None
    # The container that failed first has caused the Job's failure; later containers ended after
    # SIGTERM.
    ends = (end for end in _failed_containers(pods) if wanted in (None, end[0]["exitCode"]))
    culprit, message = next(ends, (None, None))
    if culprit and message:
        problem = Problem(reason=message.reason, message=message.message)
        return failure_for_exit_code(culprit["exitCode"]), problem, message.result
    if wanted is not None:
        problem = Problem(reason=reason_for_exit_code(wanted), message=text)
        return failure_for_exit_code(wanted), problem, None
    if culprit:
        said = culprit.get("reason") or "Error"
        sentence = f"a container ended with exit code {culprit['exitCode']} ({said})"
        if said == "OOMKilled":
            sentence += f"; raise {_resources_field(role)}.resources.limits.memory"
        return Failure.COUNTED, Problem(reason=said, message=sentence), None
    return Failure.COUNTED, Problem(reason=reason, message=text), None


_NODE_RESTART_REASONS = frozenset({"Unknown", "ContainerStatusUnknown"})
"""Reasons that containerd and the kubelet give for containers whose node went down."""


def _classify_kubelet_failure(
    pods: Sequence[Mapping[str, Any]], role: Role
) -> tuple[Failure, Problem] | None:
    """Why a kubelet has refused or lost a pod, or has evicted a pod that exceeded its own storage
    limit."""
    for pod in pods:
        status = pod.get("status") or {}
        if status.get("phase") != "Failed":
            continue
        evicted = status.get("reason") == "Evicted"  # an evicted pod may have no ended containers
        if not evicted and any(
            e.get("reason") in _NODE_RESTART_REASONS for e in _terminated_states([pod])
        ):
            node = (pod.get("spec") or {}).get("nodeName", "")
            text = f"node {node} has restarted, or lost a container that ran there"
            return Failure.FREE, Problem(reason="NodeLost", message=text)
        if (injected := _detect_init_failure(status)) is not None:
            return Failure.FREE, injected
        detail = (status.get("message") or "").strip()
        if evicted:
            text = (
                f"{detail.rstrip('.')}; write less, or raise that limit of {_resources_field(role)}"
            )
            return Failure.COUNTED, Problem(reason="Evicted", message=text)
        # A kubelet that refuses a pod gives the reason OutOfcpu, or UnexpectedAdmissionError for a
        # device.
        if status.get("reason") and not status.get("containerStatuses"):
            text = f"{status['reason']}: {detail}"
            return Failure.FREE, Problem(reason="PodRejected", message=text)
    return None


def _detect_init_failure(status: Mapping[str, Any]) -> Problem | None:
    """The failure of an injected init container, which keeps fedtrain's container from running."""
    if _terminated_states([{"status": status}]):
        return None
    for container in status.get("initContainerStatuses") or []:
        ended = (container.get("state") or {}).get("terminated") or {}
        if ended.get("exitCode"):
            text = (
                f"init container {container['name']!r}, which is injected into the pod, ended with"
            )
            text += f" exit code {ended['exitCode']}; its log says why"
            return Problem(reason="InitContainerFailed", message=text)
    return None


def _resources_field(role: Role) -> str:
    """The field of the training's spec that sets the resources of pods with this role."""
    return "trainer" if role in _SCRIPT_ROLES else "aggregation"


_FORBIDDEN_PREFIX = re.compile('^.*?Error creating: pods "[^"]*" is forbidden: ')
"""The beginning of an event's message about a pod that a quota or policy refuses. The operator
removes this text, as the pod's name changes with every try."""

_IMAGE_PULL_REASONS = {"ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull"}


def _explain_pending(
    pods: Sequence[Mapping[str, Any]], events: Sequence[Mapping[str, Any]]
) -> Problem | None:
    """Why a Job is not ready: from its pods' status, or else from the last Warning event."""
    for pod in pods:
        status = pod.get("status") or {}
        for container in status.get("containerStatuses") or []:
            waiting = (container.get("state") or {}).get("waiting") or {}
            reason = waiting.get("reason", "")
            if reason in _IMAGE_PULL_REASONS:
                image = container.get("image", "")
                # Do not quote the kubelet's message: it changes with every pull, and the training's
                # status would change with it.
                message = f"image {image!r} cannot be pulled; check its name, its registry and"
                return Problem(reason="ImagePullFailed", message=f"{message} imagePullSecrets")
            if reason and reason not in ("ContainerCreating", "PodInitializing"):
                return Problem(reason=reason, message=waiting.get("message") or reason)
        for condition in status.get("conditions") or []:
            if condition["type"] == "PodScheduled" and condition["status"] == "False":
                text = condition.get("message") or ""
                claim = re.search(r'persistentvolumeclaim "([^"]+)" not found', text)
                if claim:
                    message = f"PersistentVolumeClaim {claim.group(1)!r} does not exist; create it"
                    return Problem(reason="ClaimMissing", message=message)
                return Problem(reason=condition.get("reason") or "Unschedulable", message=text)
    failed = [e for e in events if e.get("type") == "Warning"]
    if failed:
        last = max(failed, key=lambda e: e.get("lastTimestamp") or e.get("eventTime") or "")
        text = _FORBIDDEN_PREFIX.sub("", last.get("message") or "")
        return Problem(reason=last.get("reason") or "Waiting", message=text)
    for pod in pods:
        scheduler = (pod.get("spec") or {}).get("schedulerName")
        conditions = (pod.get("status") or {}).get("conditions") or []
        if scheduler and not any(c["type"] == "PodScheduled" for c in conditions):
            message = (
                f"no scheduler has looked at pod {pod['metadata']['name']}; is there one named"
            )
            return Problem(reason="NoScheduler", message=f"{message} {scheduler!r}?")
    return None
