"""Builds the Job and the pod that Kubernetes leaves after a failure, and lets the product read
them, so that no test decides what such a failure costs."""

from fedoperator.resources import job_status, labels
from fedoperator.resources.task_result import TaskResult
from fedoperator.rounds.observed import AttemptKey
from fedtrain.contract import Exit, Message
from tests.support.controller import job_statuses
from tests.support.controller.job_statuses import Object

NODE = "gpu-0"


def read_evicted(key: AttemptKey) -> TaskResult:
    pod = _build_pod(key, Exit.TRY_AGAIN, is_deleted=True)
    disruption = {"type": "DisruptionTarget", "status": "True", "message": "Eviction API: evicting"}
    pod["status"]["conditions"] = [disruption]
    return _read(key, job_statuses.job_disrupted("pod"), [pod])


def read_deleted(key: AttemptKey, code: int | None) -> TaskResult:
    pods = [] if code is None else [_build_pod(key, code, is_deleted=True)]
    return _read(key, job_statuses.job_failing("BackoffLimitExceeded", "reached it"), pods)


def read_crashed(key: AttemptKey, code: int) -> TaskResult:
    pod = _build_pod(key, code, is_deleted=False)
    return _read(key, job_statuses.job_failed("pod", code), [pod])


def _build_pod(key: AttemptKey, code: int, *, is_deleted: bool) -> Object:
    ended: Object = {"exitCode": int(code), "reason": "Error"}
    metadata = {"name": "pod"}
    if is_deleted:
        metadata["deletionTimestamp"] = job_statuses.time()
    if is_deleted and code == Exit.TRY_AGAIN:
        ended["message"] = Message(reason="Terminated").encode().decode()
    container = {"name": str(key.role), "state": {"terminated": ended}}
    status = {"phase": "Failed", "containerStatuses": [container]}
    return {"metadata": metadata, "spec": {"nodeName": NODE}, "status": status}


def _read(key: AttemptKey, status: Object, pods: list[Object]) -> TaskResult:
    own = {
        labels.ROLE_LABEL: str(key.role),
        labels.ROUND_LABEL: str(key.round),
        labels.PARTICIPANT_LABEL: key.participant,
        labels.ATTEMPT_LABEL: str(key.attempt),
    }
    metadata = {"name": "job", "uid": "1", "creationTimestamp": job_statuses.time(), "labels": own}
    found = job_status.read_job({"metadata": metadata, "spec": {}, "status": status}, pods)
    return TaskResult(found.state, found.problem, found.result, found.failure)
