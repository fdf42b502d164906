"""Tests the Jobs that the operator renders: names, mounts, environment, restricted pods."""

import json
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api.base import NAME_PATTERN
from fedoperator.resources import jobs, shared_objects
from fedoperator.resources.labels import attempt_key, is_user_copy
from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.workloads import NAME_LIMIT, Workload, workload_name
from fedtrain import contract
from fedtrain.contract import Role
from tests.support.resources.jobs import rendered, workloads_of
from tests.support.rounds.simulator import a_cluster, a_training, sealed

names = st.from_regex(NAME_PATTERN.replace("*", "{0,38}"), fullmatch=True).filter(
    lambda name: len(name) <= 40
)
identities = st.builds(
    AttemptKey,
    st.sampled_from(Role),
    st.integers(0, 10000),
    names,
    st.integers(1, 99999),
)


def a_workload(role: Role = Role.TRAIN, **trainer) -> Workload:
    spec = {"image": "digits", "command": ["torchrun", "train.py"], **trainer}
    training = a_training(trainer=spec)
    task = contract.ParticipantTask(
        role=role, training="digits", uid=training.uid, round=3, participant="north", attempt=1,
        output="updates/north/3/1",
    )  # fmt: skip
    return Workload(
        training=training,
        key=AttemptKey(role, 3, "north", 1),
        task=task,
        trainer=training.spec.trainer,
    )


def test_a_name_says_what_the_work_is():
    identity = AttemptKey(Role.TRAIN, 3, "north", 1)
    assert workload_name("digits", identity) == "digits-train-3-north-1"


@given(names, st.sets(identities, min_size=2, max_size=20))
def test_no_two_pieces_of_work_of_a_training_share_a_name(training, several):
    assert len({workload_name(training, i) for i in several}) == len(several)


@given(names, identities)
def test_a_name_leaves_room_for_the_index_of_the_pod(training, identity):
    name = workload_name(training, identity)
    assert len(name) <= NAME_LIMIT
    assert name.strip("-") == name


@given(identities)
def test_labels_give_the_identity_back(identity):
    workload = a_workload()
    work = Workload(
        training=workload.training, key=identity, task=workload.task, trainer=workload.trainer
    )
    assert attempt_key(rendered(work)) == identity


def test_a_copy_of_a_job_under_another_name_is_not_taken_for_its_work():
    job = rendered(a_workload())
    assert not is_user_copy(job)
    job["metadata"]["name"] = "debug"
    assert is_user_copy(job)


def test_every_pod_of_a_training_is_restricted():
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}, exchange={"size": "1Gi"})
    created = []
    while not cluster.training.status.terminal:
        created += cluster.reconcile().create
        cluster.settle().succeed_all()
        cluster.advance_time(minutes=1)
    assert created
    for workload in created:
        pod = rendered(workload)["spec"]["template"]["spec"]
        assert pod["securityContext"]["runAsNonRoot"] is True
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["automountServiceAccountToken"] is False
        for container in pod["containers"]:
            assert container["securityContext"]["allowPrivilegeEscalation"] is False
            assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
        allowed = {"persistentVolumeClaim", "emptyDir", "configMap", "secret"}
        assert all(set(v) - {"name"} <= allowed for v in pod["volumes"])


def test_a_participant_sees_the_global_models_read_only_and_its_own_updates_only():
    container = rendered(a_workload())["spec"]["template"]["spec"]["containers"][0]
    mounts = {m["mountPath"]: m for m in container["volumeMounts"]}
    assert mounts["/fedtrain/global"]["readOnly"] is True
    assert mounts["/fedtrain/updates/north"]["subPath"] == "digits-1a2b3c4d/updates/north"
    assert "readOnly" not in mounts["/fedtrain/updates/north"]
    assert set(mounts) == {"/tmp", "/scratch", "/fedtrain/global", "/fedtrain/updates/north"}


def test_the_initial_model_may_be_written_to_its_own_folder_only():
    container = rendered(a_workload(Role.INIT))["spec"]["template"]["spec"]["containers"][0]
    assert {m["mountPath"] for m in container["volumeMounts"]} == {"/tmp", "/fedtrain/global/0"}


def test_torchrun_learns_its_world_from_the_environment():
    job = rendered(a_workload(nodes=2, processesPerNode=4))
    assert (job["spec"]["completions"], job["spec"]["parallelism"]) == (2, 2)
    container = job["spec"]["template"]["spec"]["containers"][0]
    env = {e["name"]: e.get("value") for e in container["env"]}
    assert (env["PET_NNODES"], env["PET_NPROC_PER_NODE"]) == ("2", "4")
    assert env["PET_MASTER_ADDR"] == "digits-train-3-north-1-0.digits-pods.default.svc"
    assert container["command"] == [
        "python", "-m", "fedtrain.launch", "--", "torchrun", "train.py",
    ]  # fmt: skip
    assert contract.decode_task(env["FEDTRAIN_TASK"]) == a_workload().task


def test_kubernetes_expands_nothing_in_what_the_script_reads():
    workload = a_workload()
    task = replace(workload.task, parameters={"pattern": "^a$$", "home": "$(HOME)/x"})
    container = rendered(replace(workload, task=task))["spec"]["template"]["spec"]["containers"][0]
    env = {e["name"]: e.get("value") for e in container["env"]}
    # The kubelet replaces $$ by $ in every value (k8s.io/kubernetes
    # third_party/forked/golang/expansion).
    assert "$(" not in env["FEDTRAIN_TASK"].replace("$$", "")
    assert contract.decode_task(env["FEDTRAIN_TASK"].replace("$$", "$")) == task


def test_a_job_is_owned_and_gives_up_in_the_order_of_the_failure_classes():
    job = rendered(a_workload())
    owner = job["metadata"]["ownerReferences"][0]
    assert (owner["uid"], owner["controller"]) == ("1a2b3c4d-0000", True)
    assert "blockOwnerDeletion" not in owner
    rules = job["spec"]["podFailurePolicy"]["rules"]
    assert rules[0]["onPodConditions"] == [{"type": "DisruptionTarget", "status": "True"}]
    ours = {"containerName": job["spec"]["template"]["spec"]["containers"][0]["name"]}
    assert [r["onExitCodes"] for r in rules[1:]] == [
        {**ours, "operator": "In", "values": [64, 65]},
        {**ours, "operator": "In", "values": [74]},
    ]
    assert (job["spec"]["backoffLimit"], job["spec"]["podReplacementPolicy"]) == (0, "Failed")


def test_extended_resources_pass_through_and_count_the_processes():
    limits = {"nvidia.com/gpu": 8, "rdma/hca": 1, "memory": "64Gi"}
    workload = a_workload(resources={"limits": limits})
    container = rendered(workload)["spec"]["template"]["spec"]["containers"][0]
    assert container["resources"] == {"limits": limits}
    assert workload.processes_per_node == 8


def test_trainer_fields_reach_the_pod():
    given_fields = {
        "imagePullPolicy": "Always",
        "imagePullSecrets": [{"name": "registry"}],
        "args": ["--part", "1"],
        "env": [{"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
        "nodeSelector": {"gpu": "h200"},
        "tolerations": [{"key": "gpu", "operator": "Exists"}],
        "runtimeClassName": "nvidia",
        "priorityClassName": "low",
        "schedulerName": "mine",
        "sharedMemory": "1Gi",
        "terminationGracePeriodSeconds": 120,
        "hangTimeout": "1m30s",
        "volumes": [{"name": "code", "mountPath": "/code", "configMap": {"name": "script"}}],
    }
    pod = rendered(a_workload(**given_fields))["spec"]["template"]["spec"]
    container = pod["containers"][0]
    for name in (
        "imagePullSecrets", "nodeSelector", "tolerations", "runtimeClassName",
        "priorityClassName", "schedulerName",
    ):  # fmt: skip
        assert pod[name] == given_fields[name]
    assert pod["terminationGracePeriodSeconds"] == 120
    env = {e["name"]: e.get("value") for e in container["env"]}
    assert (env["FEDTRAIN_GRACE"], env["FEDTRAIN_HANG_TIMEOUT"]) == ("120", "90")
    assert container["imagePullPolicy"] == "Always"
    assert container["args"] == ["--part", "1"]
    assert given_fields["env"][0] in container["env"]
    mounts = {m["mountPath"] for m in container["volumeMounts"]}
    assert {"/code", "/dev/shm"} <= mounts


def test_unset_trainer_fields_keep_the_kubernetes_defaults():
    pod = rendered(a_workload())["spec"]["template"]["spec"]
    assert "terminationGracePeriodSeconds" not in pod
    names = {e["name"] for e in pod["containers"][0]["env"]}
    assert not names & {"FEDTRAIN_GRACE", "FEDTRAIN_HANG_TIMEOUT"}


def test_participants_that_train_are_told_to_keep_their_optimizers():
    found = workloads_of(
        a_cluster(rounds=1, evaluation={"by": "north"}).edit_spec(optimizerState="Keep")
    )
    told = {role: work.task.optimizer_state for role, work in found.items() if work.trainer}
    assert told == {Role.INIT: "Reset", Role.TRAIN: "Keep", Role.EVALUATE: "Reset"}


def test_a_claim_is_created_with_the_prepare_job_and_has_no_owner():
    cluster = a_cluster(exchange={"size": "5Gi", "storageClassName": "fast"})
    (workload,) = cluster.reconcile().create
    _, claim = shared_objects.build_shared_objects(workload, "")
    job = jobs.build_job(workload, "controller")
    assert claim["metadata"]["name"] == "digits-exchange"
    assert "ownerReferences" not in claim["metadata"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "5Gi"
    assert job["spec"]["template"]["spec"]["containers"][0]["image"] == "controller"


def test_an_imported_model_is_read_from_its_claim_by_the_controllers_image():
    cluster = a_cluster(model={"claimName": "llama", "path": "v1/model.safetensors"}).settle()
    cluster.succeed(cluster.active_tasks()[0])
    (workload,) = cluster.reconcile().create
    assert workload.task.source == "/model/v1/model.safetensors"
    pod = rendered(workload)["spec"]["template"]["spec"]
    assert {"claimName": "llama", "readOnly": True} in [
        v.get("persistentVolumeClaim") for v in pod["volumes"]
    ]


def test_a_task_of_a_thousand_candidates_fits_into_the_environment():
    """Linux allows 128 KiB for an environment variable (MAX_ARG_STRLEN)."""
    many = tuple((f"participant-with-a-long-name-number-{n:04d}", 99) for n in range(1000))
    task = contract.AggregateTask(
        training="digits", uid="u" * 36, round=9999, attempt=1, output="global/9999/1",
        model=contract.ModelRef(path="global/9998/1", digest="sha256:" + "0" * 64),
        candidates=many, minimum=1, missing=tuple(name for name, _ in many),
    )  # fmt: skip
    assert len(contract.encode_task(task)) < 128 * 1024
    assert contract.decode_task(contract.encode_task(task)) == task
    assert json.loads(contract.encode_task(task))["kind"] == "AggregateTask"


def test_a_claim_that_is_used_twice_is_one_volume():
    """If two volumes of a pod have the same claim, the kubelet mounts only one of them, and the pod
    waits for ever.
    """
    site = {"name": "north", "data": {"claimName": "north"}, "scratch": {"claimName": "north"}}
    cluster = a_cluster(model={"claimName": "exchange", "path": "m.safetensors"})
    cluster.edit_spec(participants=[site], quorum={"minimum": 1}).run_to_end()
    made = {identity.role: rendered(workload) for identity, workload in cluster.workloads.items()}
    for role, claims, read_only in (
        (Role.TRAIN, ["exchange", "north"], {"/data"}),
        (Role.INIT, ["exchange"], {"/model"}),
    ):
        pod = made[role]["spec"]["template"]["spec"]
        asked = [v["persistentVolumeClaim"] for v in pod["volumes"] if "emptyDir" not in v]
        assert asked == [{"claimName": claim} for claim in claims], "one of each, to be written to"
        mounts = pod["containers"][0]["volumeMounts"]
        assert {m["name"] for m in mounts} <= {v["name"] for v in pod["volumes"]}
        assert read_only <= {m["mountPath"] for m in mounts if m.get("readOnly")}


def test_who_tolerates_every_taint_still_leaves_a_node_that_is_lost():
    """A pod that stays on a lost node reports nothing, and its Job would wait for ever."""

    def tolerated(*given):
        pod = rendered(a_workload(tolerations=list(given)))["spec"]["template"]["spec"]
        return [(t.get("key"), t.get("tolerationSeconds")) for t in pod["tolerations"]]

    unready, lost = "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"
    everything = {"operator": "Exists"}
    assert tolerated(everything) == [(unready, 300), (lost, 300), (None, None)]
    asked = {"key": lost, "operator": "Exists"}
    assert tolerated(everything, asked) == [(unready, 300), (None, None), (lost, None)]
    assert tolerated({"key": "gpu", "operator": "Exists"}) == [("gpu", None)]
    assert tolerated({**everything, "effect": "NoSchedule"}) == [(None, None)]


def test_a_pod_is_told_where_its_identity_is_mounted():
    workloads = workloads_of(a_cluster(rounds=1, **sealed()))
    for role in (Role.TRAIN, Role.OPEN):
        pod = rendered(workloads[role])["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        variables = {one["name"]: one.get("value") for one in container["env"]}
        mounts = {one["mountPath"]: one["name"] for one in container["volumeMounts"]}
        volumes = {one["name"]: one for one in pod["volumes"]}
        volume = volumes[mounts[variables[contract.IDENTITY_ENV]]]
        assert volume["secret"]["secretName"] == workloads[role].key.participant
