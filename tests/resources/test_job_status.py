"""Tests how the operator reads Jobs, pods and events of the API server into its own data types."""

from datetime import timedelta

import pytest

from fedoperator.resources.job_status import (
    apply_events,
    detect_lost_node,
    needs_pods,
    next_pod_lost_at,
    observe,
    read_job,
)
from fedoperator.resources.jobs import strip_large_fields
from fedoperator.resources.labels import SITE_LABEL
from fedoperator.rounds.observed import LACKING_ROOM, Failure, WorkloadState
from fedtrain.contract import Message
from tests.support.resources.listings import a_condition, a_job, a_pod, by_policy
from tests.support.rounds.simulator import START

DISRUPTED = a_condition(
    "Failed",
    "PodFailurePolicy",
    "Pod ns/p has condition DisruptionTarget matching FailJob rule at index 0",
)


def read_with_events(job, pods, events):
    found = read_job(job, pods)
    return found if found.finished else apply_events(found, job, pods, events)


def test_a_job_without_our_labels_is_not_ours():
    assert read_job(a_job(labels={"app": "x"})) is None
    assert read_job(a_job(labels={"fedtrain.dev/role": "thief", "fedtrain.dev/round": "1"})) is None


def a_job_of(role, *conditions, **given):
    labels = {"fedtrain.dev/role": role, "fedtrain.dev/round": "3", "fedtrain.dev/attempt": "1"}
    return a_job(*conditions, labels=labels, **given)


def test_a_job_ends_at_the_time_of_its_first_final_condition():
    first = a_condition("SuccessCriteriaMet") | {"lastTransitionTime": "2026-01-01T00:01:00Z"}
    last = a_condition("Complete") | {"lastTransitionTime": "2026-01-01T00:02:00Z"}
    assert read_job(a_job_of("train", first, last)).ended_at.minute == 1
    assert read_job(a_job_of("train")).ended_at is None


def test_the_first_shards_result_counts_whichever_shard_ends_first():
    whole = Message(result={"digest": "sha256:0", "verdicts": "..."}).encode().decode()
    part = Message(result={"bytes": 7}).encode().decode()
    pods = [a_pod(0, part, index=1, at=1), a_pod(0, whole, index=0, at=9)]
    found = read_job(a_job_of("aggregate", a_condition("Complete"), nodes=2), pods)
    assert found.result == {"digest": "sha256:0", "verdicts": "..."}
    assert found.nodes == 2


def test_shards_that_say_nothing_do_not_hide_the_one_that_does():
    whole, empty = (Message(result=r).encode().decode() for r in ({"digest": "sha256:0"}, {}))
    pods = [a_pod(0, empty, index=n, at=n) for n in (1, 2)] + [a_pod(0, whole, index=0, at=9)]
    found = read_job(a_job_of("aggregate", a_condition("Complete"), nodes=3), pods)
    assert found.result == {"digest": "sha256:0"}


def test_the_failed_shards_message_counts():
    rejected = Message(reason="TooFewAccepted", result={"verdicts": ".N"}).encode().decode()
    told = Message(reason="Terminated").encode().decode()
    pods = [a_pod(75, told, index=0, at=3), a_pod(66, rejected, index=1, at=3)]
    found = read_job(a_job_of("aggregate", by_policy(66, 1), nodes=2), pods)
    assert (found.failure, found.problem.reason) == (Failure.VERDICTS, "TooFewAccepted")
    assert found.result == {"verdicts": ".N"}


def test_within_one_second_a_pod_that_was_asked_to_stop_is_not_blamed():
    job = a_job_of("aggregate", a_condition("Failed", "BackoffLimitExceeded"), nodes=2)
    told = Message(reason="Terminated").encode().decode()
    pods = [a_pod(75, told, index=0, at=3), a_pod(137, reason="OOMKilled", index=1, at=3)]
    trouble = read_job(job, pods).problem
    assert trouble.reason == "OOMKilled"
    assert "raise aggregation.resources.limits.memory" in trouble.message


def test_a_shard_that_is_done_before_another_begins_does_not_make_the_job_late():
    job = a_job_of("aggregate", ready=1, nodes=2)
    job["status"]["succeeded"] = 1
    assert read_job(job).state is WorkloadState.READY
    assert not needs_pods(job, START + timedelta(minutes=5))


def test_a_job_is_ready_when_all_its_pods_are():
    assert read_job(a_job(ready=1, nodes=2)).state is WorkloadState.PENDING
    assert read_job(a_job(ready=2, nodes=2)).state is WorkloadState.READY


@pytest.mark.parametrize("kind", ["SuccessCriteriaMet", "Complete"])
def test_a_job_has_succeeded_at_its_first_success_condition(kind):
    message = Message(result={"samples": 7}).encode().decode()
    found = read_job(a_job(a_condition(kind)), [a_pod(0, message)])
    assert (found.state, found.result) == (WorkloadState.SUCCEEDED, {"samples": 7})


def test_a_complete_job_without_pods_is_a_success_without_a_result():
    assert read_job(a_job(a_condition("Complete"))).result is None


def test_a_disruption_is_free():
    found = read_job(a_job(DISRUPTED))
    assert (found.state, found.failure, found.problem.reason) == (
        WorkloadState.FAILED,
        Failure.FREE,
        "Disrupted",
    )


@pytest.mark.parametrize(
    ("code", "failure"),
    [
        (64, Failure.CONTRACT),
        (65, Failure.DATA),
        (66, Failure.VERDICTS),
        (74, Failure.FREE),
        (75, Failure.COUNTED),
    ],
)
def test_the_class_is_read_off_the_jobs_condition_that_survives_its_pods(code, failure):
    assert read_job(a_job(by_policy(code, 1))).failure is failure


def test_the_failed_pods_message_gives_the_reason():
    message = Message(reason="ScriptFailed", message="ValueError: no").encode().decode()
    pods = [a_pod(0), a_pod(143), a_pod(75, message)]
    found = read_job(a_job(by_policy(75, 2)), pods)
    assert (found.problem.reason, found.problem.message) == ("ScriptFailed", "ValueError: no")


def test_running_out_of_memory_is_counted_and_named_with_its_remedy():
    job = a_job(a_condition("Failed", "BackoffLimitExceeded", "Job has reached the limit"))
    found = read_job(job, [a_pod(137, reason="OOMKilled")])
    assert (found.failure, found.problem.reason) == (Failure.COUNTED, "OOMKilled")
    assert "trainer.resources.limits.memory" in found.problem.message


def test_the_first_to_fail_is_guilty_whatever_its_peers_say_later():
    job = a_job(a_condition("Failed", "BackoffLimitExceeded", "Job has reached the limit"))
    told = Message(reason="Terminated", message="stopped by SIGTERM").encode().decode()
    first, later = a_pod(137, reason="OOMKilled", at=1), a_pod(75, told, at=9)
    assert read_job(job, [later, first]).problem.reason == "OOMKilled"


def test_the_backstop_is_charged_to_nobody():
    """A Job's activeDeadlineSeconds also counts the time for which its pods wait for free
    resources.
    """
    found = read_job(a_job(a_condition("Failed", "DeadlineExceeded", "active longer than")))
    assert (found.failure, found.problem.reason) == (Failure.FREE, "DeadlineExceeded")


def a_failed_pod(reason, message, code=None):
    pod = a_pod(code)
    pod["status"] |= {"phase": "Failed", "reason": reason, "message": message}
    return pod


OVER = a_condition("Failed", "BackoffLimitExceeded", "Job has reached the limit")


@pytest.mark.parametrize("condition", [OVER, by_policy(75, 2)])
@pytest.mark.parametrize("ended", ["Error", "ContainerStatusUnknown"])
def test_an_eviction_for_a_limit_of_its_own_is_counted(ended, condition):
    """The kubelet sets no condition DisruptionTarget if it evicts a pod that exceeded its own limit
    (eviction_manager.go).

    The kubelet may also remove the container before it reports the container's end
    (kubernetes#122160).
    """
    text = 'Usage of EmptyDir volume "scratch" exceeds the limit "1Gi". '
    told = Message(reason="Terminated", message="stopped by SIGTERM").encode().decode()
    pod = a_failed_pod("Evicted", text, 75)
    pod["status"]["containerStatuses"][0]["state"]["terminated"] |= {
        "reason": ended,
        "message": told,
    }
    found = read_job(a_job(condition), [pod])
    assert (found.failure, found.problem.reason) == (Failure.COUNTED, "Evicted")
    assert found.problem.message == (
        'Usage of EmptyDir volume "scratch" exceeds the limit "1Gi"; write less, or raise that '
        "limit of trainer.resources"
    )


@pytest.mark.parametrize(("code", "said"), [(255, "Unknown"), (137, "ContainerStatusUnknown")])
@pytest.mark.parametrize("condition", [OVER, by_policy(75, 2)])
def test_a_node_that_restarts_under_a_pod_is_nobodys_fault(code, said, condition):
    """While a pod's node restarts, the Job's other pods may lose their connection to the pod, and
    fail.
    """
    pod = a_failed_pod(None, None, code)
    pod["status"]["containerStatuses"][0]["state"]["terminated"]["reason"] = said
    found = read_job(a_job(condition), [a_pod(75), pod])
    assert (found.failure, found.problem.reason) == (Failure.FREE, "NodeLost")


def test_a_sidecar_that_fails_when_it_is_told_to_end_undoes_nothing():
    def a_pod_with_a_sidecar(code):
        told = Message(result={"samples": 7}).encode().decode()
        pod = a_failed_pod(None, None, code)
        pod["status"]["containerStatuses"][0] |= {"name": "train"}
        pod["status"]["containerStatuses"][0]["state"]["terminated"]["message"] = told
        ended = {"terminated": {"exitCode": 143, "reason": "Error"}}
        pod["status"]["containerStatuses"].append({"name": "istio-proxy", "state": ended})
        return pod

    done, failed = a_pod_with_a_sidecar(0), a_pod_with_a_sidecar(3)
    found = read_job(a_job(OVER), [done])
    assert (found.state, found.result, found.problem) == (
        WorkloadState.SUCCEEDED,
        {"samples": 7},
        None,
    )
    assert read_job(a_job(OVER), [failed]).state is WorkloadState.FAILED
    assert read_job(a_job(OVER, nodes=2), [done, failed]).state is WorkloadState.FAILED


def test_an_injected_init_container_that_fails_is_named_and_charged_to_nobody():
    pod = a_pod(waiting={"reason": "PodInitializing"})
    ended = {"terminated": {"exitCode": 1, "reason": "Error"}}
    init = [{"name": "vault-agent-init", "state": ended}]
    pod["status"] |= {"phase": "Failed", "initContainerStatuses": init}
    found = read_job(a_job(OVER), [pod])
    assert (found.failure, found.problem.reason) == (Failure.FREE, "InitContainerFailed")
    assert "'vault-agent-init'" in found.problem.message


@pytest.mark.parametrize("reason", ["UnexpectedAdmissionError", "Evicted"])
def test_a_node_that_refuses_a_pod_is_nobodys_fault(reason):
    text = "Pod was rejected: Allocate failed due to no healthy devices present"
    found = read_job(a_job(OVER), [a_failed_pod(reason, text)])
    assert (found.failure, found.problem.reason) == (Failure.FREE, "PodRejected")
    assert found.problem.message == f"{reason}: {text}"


def test_a_contract_violation_is_reported_whatever_happens_to_the_other_pods():
    pods = [a_pod(64), a_failed_pod("Evicted", "over the limit", 75)]
    assert read_job(a_job(by_policy(64, 1), nodes=2), pods).failure is Failure.CONTRACT


def a_terminating_pod(due, phase="Running"):
    pod = a_pod()
    pod["metadata"] |= {"name": "p-0-x", "deletionTimestamp": due}
    return pod | {"spec": {"nodeName": "n1"}, "status": {"phase": phase}}


def test_a_pod_that_never_ends_is_on_a_lost_node_and_that_is_free():
    """The status of a Job does not change while the node of its pod does not answer."""
    job, pod = a_job(), a_terminating_pod("2026-01-01T00:10:00Z")
    waits = detect_lost_node(read_job(job), [pod], START + timedelta(minutes=11, seconds=59))
    assert (waits.state, waits.problem) == (WorkloadState.PENDING, None)
    lost = detect_lost_node(read_job(job), [pod], START + timedelta(minutes=12))
    assert (lost.state, lost.failure, lost.problem.reason) == (
        WorkloadState.FAILED,
        Failure.FREE,
        "NodeLost",
    )
    assert lost.problem.message == (
        "pod p-0-x should have terminated by 2026-01-01T00:10:00Z, "
        "but its node n1 is not responding"
    )


def test_a_pod_that_has_ended_is_on_no_lost_node():
    pod = a_terminating_pod("2026-01-01T00:10:00Z", phase="Failed")
    assert detect_lost_node(read_job(a_job()), [pod], START + timedelta(hours=1)).failure is None
    done = read_job(a_job(a_condition("Complete")))
    pod = a_terminating_pod("2026-01-01T00:10:00Z")
    assert detect_lost_node(done, [pod], START + timedelta(hours=1)) == done


def test_an_image_that_cannot_be_pulled_is_named():
    waiting = {"reason": "ImagePullBackOff", "message": "not found"}
    found = read_job(a_job(), [a_pod(waiting=waiting)])
    assert found.problem.reason == "ImagePullFailed"
    assert "'digits:1'" in found.problem.message


def test_a_missing_claim_is_named():
    text = '0/1 nodes are available: persistentvolumeclaim "a-data" not found.'
    found = read_job(a_job(), [a_pod(unscheduled=text)])
    assert found.problem.reason == "ClaimMissing"
    assert found.problem.message == "PersistentVolumeClaim 'a-data' does not exist; create it"


def test_each_try_of_a_pod_that_is_forbidden_says_the_same():
    """Each new pod has a new name, so a message with the pod's name would change the training's
    status every time.
    """
    sentence, said = "exceeded quota: team, requested: pods=1, used: pods=9", set()
    for first, name in (("", "x7k2p"), ("(combined from similar events): ", "b2f9z")):
        text = f'{first}Error creating: pods "digits-prepare-0-1-0-{name}" is forbidden: {sentence}'
        event = {"type": "Warning", "reason": "FailedCreate", "message": text}
        said.add(read_with_events(a_job(), [], [event]).problem.message)
    assert said == {sentence}


def test_a_refused_pod_is_known_from_the_jobs_events_only():
    event = {"type": "Warning", "reason": "FailedCreate", "message": "exceeded quota"}
    found = read_with_events(a_job(), [], [event])
    assert (found.problem.reason, found.problem.message) == ("FailedCreate", "exceeded quota")


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ("FailedScheduling:1 Scheduled:1", None),
        ("FailedScheduling:1", None),  # events can be lost
        ("FailedScheduling:1 Scheduled:1 FailedAttachVolume:1", "FailedAttachVolume"),
        ("FailedMount:1 Pulling:1", "PullingImage"),
        ("FailedAttachVolume:1 FailedCreatePodSandBox:2 Pulled:3", None),
        ("Pulled:1 FailedMount:2", "FailedMount"),
        ("FailedCreate:1 SuccessfulCreate:2", None),
        ("SuccessfulCreate:1 FailedCreate:1 Pulling:2", "FailedCreate"),  # of a second pod
    ],
)
def test_a_warning_explains_a_wait_only_until_it_is_overcome(history, expected):
    events = [
        {
            "type": "Warning" if reason.startswith("Failed") else "Normal",
            "reason": reason,
            "involvedObject": {"uid": "job" if reason.endswith("Create") else "pod"},
            "lastTimestamp": f"2026-01-01T00:00:0{second}Z",
        }
        for reason, second in (word.split(":") for word in history.split())
    ]
    pod = a_pod({"waiting": {"reason": "ContainerCreating"}}, "Pending")
    pod |= {"spec": {"nodeName": "a"}, "metadata": pod["metadata"] | {"uid": "pod"}}
    problem = read_with_events(a_job(), [pod], events).problem
    assert (problem and problem.reason) == expected


def test_pods_are_asked_for_only_when_a_job_alone_does_not_tell_enough():
    early, late = START + timedelta(seconds=29), START + timedelta(seconds=30)
    assert not needs_pods(a_job(), early)
    assert needs_pods(a_job(), late)
    assert not needs_pods(a_job(ready=1), late)
    assert needs_pods(a_job(a_condition("Complete")), early)


def test_a_foreign_termination_message_is_ignored():
    for text in ("", "Traceback ...", "[1]", '{"a": 1}', '{"reason": 5}', "[" * 100000):
        assert Message.decode(text) is None


def test_half_a_surrogate_pair_in_a_message_becomes_a_question_mark():
    message = Message.decode(r'{"reason":"Odd","message":"a\ud800b","result":{"x":"\udfff"}}')
    assert message is not None
    assert (message.message, message.result) == ("a?b", {"x": "?"})


def test_a_message_always_fits_the_kubelet():
    big = {"details": {"north": "x" * 5000}, "samples": 1}
    data = Message(reason="R", message="é" * 5000, result=big).encode()
    assert len(data) <= 3072
    assert Message.decode(data.decode()).result == {"samples": 1}


def test_a_pod_that_should_have_ended_counts_as_lost_after_two_minutes_without_an_event():
    going, gone, here = a_pod(), a_pod(), a_pod()
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:01:00Z"
    gone["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:10Z"
    gone["status"]["phase"] = "Failed"
    assert next_pod_lost_at([here, gone]) is None
    assert next_pod_lost_at([here, gone, going]) == START + timedelta(minutes=3)


def a_refused_pod(reason, message):
    pod = a_pod(unscheduled=message)
    pod["status"]["conditions"][0]["reason"] = reason
    return pod


def test_a_gang_that_fits_only_in_part_lacks_room_under_volcano():
    fits = a_refused_pod("Schedulable", "it can possibly be assigned to gpu-a")
    assert read_job(a_job(), [fits]).problem.reason == "Unschedulable"
    lacks = a_refused_pod("Unschedulable", "Insufficient nvidia.com/gpu")
    assert read_job(a_job(), [fits, lacks]).problem.message == "Insufficient nvidia.com/gpu"


@pytest.mark.parametrize("reason", ["SchedulerError", "BindingError", "SomethingNew"])
def test_other_reasons_of_a_scheduler_are_no_lack_of_room(reason):
    problem = read_job(a_job(), [a_refused_pod(reason, "it went wrong")]).problem
    assert problem.reason == reason
    assert reason not in LACKING_ROOM


def test_a_scheduler_that_nobody_runs_is_named():
    """A pod with an unknown schedulerName has no condition and no event."""
    silent = a_pod()
    silent["metadata"]["name"] = "digits-train-3-north-1-0-x7"
    silent["spec"] = {"schedulerName": "mine"}
    trouble = read_job(a_job(), [silent]).problem
    assert trouble.reason == "NoScheduler"
    assert (
        "north-1-0-x7; is there one named 'mine', and does the pod's queue exist?"
        in trouble.message
    )
    silent["status"]["conditions"] = [{"type": "PodScheduled", "status": "True"}]
    assert read_job(a_job(), [silent]).problem is None


@pytest.mark.parametrize("index", ["²", "9" * 5000, "-1", "", "0x1"])
def test_an_index_that_somebody_wrote_by_hand_is_none(index):
    """A user who may edit pods may write any annotation; the operator must not fail on it."""
    told = Message(result={"digest": "sha256:0"}).encode().decode()
    pods = [a_pod(0, "", index=index), a_pod(0, told, index=1)]
    found = read_job(a_job_of("aggregate", a_condition("Complete"), nodes=2), pods)
    assert found.result == {"digest": "sha256:0"}


def test_a_result_that_the_kubelet_cut_off_is_called_that():
    whole = Message(result={"digest": "sha256:0", "verdicts": "." * 900}).encode().decode()
    pod = a_pod(0, whole[:700])
    pod["spec"] = {"containers": [{}] * 7, "initContainers": [{}, {}]}
    found = read_job(a_job_of("aggregate", a_condition("Complete")), [pod])
    assert found.result is None
    assert found.problem.reason == "ResultCut"
    assert "the pod has 9 containers" in found.problem.message


def test_the_result_of_a_thousand_fits_beside_five_other_containers():
    verdicts = {"digest": "sha256:" + "0" * 64, "verdicts": "." * 1000, "reasons": {}}
    kept = Message(result=verdicts).encode()
    assert len(kept) <= 12 * 1024 // 6
    assert Message.decode(kept.decode()).result == verdicts


@pytest.mark.parametrize(
    ("cause", "reason", "remedy"),
    [
        (
            "The node was low on resource: memory",
            "NodePressure",
            "trainer.resources.requests.memory",
        ),
        (
            "The node was low on resource: ephemeral-storage",
            "NodePressure",
            "requests.ephemeral-storage",
        ),
        ("default-scheduler: preempting to accommodate a higher priority pod", "Disrupted", ""),
    ],
)
def test_a_disruption_quotes_its_cause(cause, reason, remedy):
    pod = a_pod(137)
    pod["status"]["conditions"] = [a_condition("DisruptionTarget", message=f"{cause}. ")]
    found = read_job(a_job(DISRUPTED), [pod])
    assert (found.failure, found.problem.reason) == (Failure.FREE, reason)
    assert cause in found.problem.message
    assert remedy in found.problem.message


@pytest.mark.parametrize("is_done", [False, True])
def test_the_image_that_is_being_pulled_is_named(is_done):
    about = {"type": "Normal", "involvedObject": {"uid": "pod", "fieldPath": "spec.containers{a}"}}
    events = [about | {"reason": "Pulling", "message": 'Pulling image "recipes:1"'}]
    events += [about | {"reason": "Pulled"}] if is_done else []
    pod = a_pod({"waiting": {"reason": "ContainerCreating"}}, "Pending")
    problem = read_with_events(a_job(), [pod], events).problem
    expected = None if is_done else ("PullingImage", 'Pulling image "recipes:1"')
    assert (problem and (problem.reason, problem.message)) == expected


def test_a_default_limit_below_the_request_names_the_field_and_not_the_pod():
    message = (
        'Error creating: Pod "digits-prepare-0-1-0-x7k2p" is invalid: spec.containers[0].resources'
        '.requests: Invalid value: "256Mi": must be less than or equal to memory limit of 128Mi'
    )
    event = {"type": "Warning", "reason": "FailedCreate", "message": message}
    problem = read_with_events(a_job_of("prepare"), [], [event]).problem
    assert "spec.aggregation.resources" in problem.message
    assert "x7k2p" not in problem.message


@pytest.mark.parametrize(("resource", "counts"), [("count/pods", True), ("pods", False)])
def test_only_a_quota_that_counts_finished_pods_asks_for_room(resource, counts):
    message = f"exceeded quota: team, requested: {resource}=1, used: {resource}=5, limited: 5"
    event = {"type": "Warning", "reason": "FailedCreate", "message": message}
    assert read_with_events(a_job(), [], [event]).problem.exceeds_count == counts


@pytest.mark.parametrize("state", ["not found", "is being deleted. not found"])
def test_a_claim_that_is_gone_or_going_is_passed_on_by_name(state):
    message = f'0/1 nodes are available: persistentvolumeclaim "models" {state}'
    pod = a_pod({"waiting": {}}, "Pending")
    pod["status"]["conditions"] = [{"type": "PodScheduled", "status": "False", "message": message}]
    assert read_job(a_job(), [pod]).problem.missing_claim == "models"


@pytest.mark.parametrize(
    ("source", "reason", "counts"),
    [
        ("kyverno-admission", "PolicyViolation", False),
        ("gatekeeper-audit", "AuditViolation", False),
        ("fargate-scheduler", "LoggingDisabled", False),
        ("job-controller", "FailedCreate", True),
        ("volcano", "FailedScheduling", True),
        ("kubelet", "FailedMount", True),
        ("attachdetach-controller", "FailedAttachVolume", True),
    ],
)
def test_only_those_who_start_a_pod_can_explain_why_it_waits(source, reason, counts):
    pull = {"type": "Normal", "reason": "Pulling", "involvedObject": {"uid": "other"}}
    for named in ({"source": {"component": source}}, {"reportingComponent": source}):
        found = read_with_events(
            a_job(), [], [pull, {"type": "Warning", "reason": reason, **named}]
        )
        assert found.problem.reason == (reason if counts else "PullingImage")


CRASHED = {"metadata": {}, "status": a_pod(75)["status"] | {"phase": "Failed"}}
DELETED = CRASHED | {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}


@pytest.mark.parametrize(
    ("scheduler", "pods", "failure"),
    [
        ("kai-scheduler", [DELETED], Failure.FREE),
        ("kai-scheduler", [], Failure.FREE),
        ("kai-scheduler", [CRASHED, DELETED], Failure.COUNTED),  # a failed Job deletes the rest
        ("kai-scheduler", None, Failure.COUNTED),  # not listed, and kept for its log
        ("default-scheduler", [DELETED], Failure.COUNTED),
    ],
)
def test_another_scheduler_may_preempt_by_deleting_pods(scheduler, pods, failure):
    job = a_job(a_condition("Failed", "BackoffLimitExceeded"), nodes=2)
    job["spec"]["template"] = {"spec": {"schedulerName": scheduler}}
    strip_large_fields(job)
    assert observe(job, pods, START).failure is failure


@pytest.mark.parametrize(
    ("role", "site", "field"),
    [
        ("train", {SITE_LABEL: "north"}, "spec.give.trainer.resources"),
        ("open", {SITE_LABEL: "north"}, "trainingPods.aggregationResources"),
        ("open", {}, "trainingPods.aggregationResources"),
    ],
)
def test_a_remedy_names_the_resources_that_its_reader_can_set(role, site, field):
    def explain(conditions, status, events=()):
        job = a_job_of(role, *conditions)
        job["metadata"]["labels"] |= site
        return read_with_events(job, [{"metadata": {}, "status": status}], events).problem.message

    failed = a_condition("Failed", "BackoffLimitExceeded")
    low = a_condition("DisruptionTarget", message="The node was low on resource: memory")
    assert field in explain([failed], a_pod(137, reason="OOMKilled")["status"])
    assert field in explain([failed], {"phase": "Failed", "reason": "Evicted"})
    assert field in explain([DISRUPTED], {"conditions": [low]})
    event = {"type": "Warning", "reason": "FailedCreate", "message": "must specify limits.cpu"}
    refused = explain([], {}, [event])
    assert field in refused
    assert ("suspend" in refused or "delete the Job" in refused) == (not site)


@pytest.mark.parametrize("said", ["", Message(reason="ScriptFailed").encode().decode()])
def test_a_failure_names_the_node_of_the_pod_that_failed_first(said):
    job = a_job(a_condition("Failed", "BackoffLimitExceeded"), nodes=2)
    pods = [
        a_pod(1, said, at=9) | {"spec": {"nodeName": "sound"}},
        a_pod(1, said, index=1, at=3) | {"spec": {"nodeName": "broken"}},
    ]
    problem = read_job(job, pods).problem
    assert problem.node == "broken"
    assert "node broken" in problem.message


@pytest.mark.parametrize(
    ("container", "expected"),
    [("spec.containers{prepare}", None), ("spec.initContainers{proxy}", "Unhealthy")],
)
def test_the_startup_probe_of_a_hub_is_no_obstacle_unlike_a_sidecars(container, expected):
    event = {"type": "Warning", "reason": "Unhealthy", "involvedObject": {"fieldPath": container}}
    problem = read_with_events(a_job_of("prepare"), [a_pod()], [event]).problem
    assert (problem and problem.reason) == expected
