"""Builds the Kubernetes objects of a workload: an Indexed Job, and whatever its pods need.

This is where the operator hands over to the package `fedtrain`. A pod gets its task as JSON in
FEDTRAIN_TASK, and shares models and updates with other pods on the exchange volume. A participant's
pod runs the training script under `fedtrain.launch`, and the aggregator's pod runs
`fedtrain.aggregation`.

Each object is created once and never updated. Every pod meets the *restricted* Pod Security
Standard, unless its trainer sets ipcLock.
"""

import json
from collections.abc import Sequence
from dataclasses import replace

from fedoperator.api import API_VERSION
from fedoperator.api import training as training_api
from fedoperator.api.base import parse_duration
from fedoperator.api.field_types import SCRATCH_PATH, parse_quantity
from fedoperator.api.pod_defaults import BUILT_IN, PodDefaults
from fedoperator.api.scheduling import QUEUE_LABEL
from fedoperator.api.trainer import Resources, TrainerFields, count_gpus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.protocol.offers import Offer
from fedoperator.resources import cores, corrections, gangs, network_policies, pod_settings, volumes
from fedoperator.resources.labels import (
    ATTEMPT_LABEL,
    EGRESS_LABEL,
    INDEX_ANNOTATION,
    JOB_UID_LABEL,
    OFFER_ANNOTATION,
    PARTICIPANT_LABEL,
    REMOTE_MANAGED_BY,
    RESIDENT_LABEL,
    ROLE_LABEL,
    ROUND_LABEL,
    SETTINGS_HASH_ANNOTATION,
    SITE_LABEL,
    SPEC_HASH_ANNOTATION,
    TRAINING_LABEL,
)
from fedoperator.resources.metadata import Object
from fedoperator.resources.pod_status import STRATEGY_CONTAINER
from fedoperator.rounds.jobs import resident_pods
from fedoperator.rounds.workloads import JOB_TIME_LIMIT, Workload
from fedtrain import contract
from fedtrain.contract import Exit, Role

RENDEZVOUS_PORT = 29500
"""Port of the torchrun rendezvous; the default of PyTorch."""

MERGE_MEMORY = "1Gi"
"""The least memory of a merge without output.resources."""

REMOTE_SCHEDULING_GATE = "fedtrain.dev/at-a-site"

_HUB_PROBE: Object = {
    "tcpSocket": {"port": contract.HUB_PORT},
    "periodSeconds": 1,
    "failureThreshold": 3600,
}
"""The hub is ready once it listens. Unlike a readiness probe, a startup probe cannot take a busy
hub out of its Service later."""


POD_SECURITY_CONTEXT = pod_settings.POD_SECURITY_CONTEXT
CONTAINER_SECURITY_CONTEXT: Object = {
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
}
"""The settings that the Pod Security Standard *restricted* requires of a pod and of a container."""


def build_shared_objects(
    workload: Workload,
    operator_namespace: str,
    name_servers: Sequence[str] = (),
    defaults: PodDefaults = BUILT_IN,
) -> list[Object]:
    """The objects that a workload's pods need besides their Job, and share with other workloads."""
    if workload.site is not None:
        return []
    training, prepares = workload.training, workload.key.role is Role.PREPARE
    owned = network_policies.build_policies(workload, operator_namespace, name_servers, defaults)
    if workload.trainer is not None:
        owned.append(_headless_service(workload))
    if workload.resident and prepares:
        owned.append(_hub_service(training))
    for document in owned:
        document["metadata"]["ownerReferences"] = [owner_reference(training)]
    claimed = prepares and training.spec.exchange.size is not None
    return [*owned, *([build_exchange_claim(training)] if claimed else [])]


def owner_reference(training: Training) -> Object:
    return {
        "apiVersion": API_VERSION,
        "kind": training_api.KIND,
        "name": training.name,
        "uid": training.uid,
        "controller": True,
    }


def _core_object(training: Training, kind: str, name: str, spec: Object) -> Object:
    labels = pod_settings.copy_labels(training) | {TRAINING_LABEL: training.name}
    metadata = {"name": name, "namespace": training.namespace, "labels": labels}
    return {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}


def build_exchange_claim(training: Training) -> Object:
    """The PVC of the exchange volume. It has no owner, so it outlives the training."""
    exchange = training.spec.exchange
    spec: Object = {
        "accessModes": list(exchange.access_modes),
        "resources": {"requests": {"storage": exchange.size}},
    }
    if exchange.storage_class_name is not None:
        spec["storageClassName"] = exchange.storage_class_name
    return _core_object(training, "PersistentVolumeClaim", volumes.claim_name(training), spec)


def _headless_service(workload: Workload) -> Object:
    """A headless Service, which gives the participants' pods their DNS names."""
    training = workload.training
    spec = {
        "clusterIP": "None",
        "publishNotReadyAddresses": True,
        "selector": {TRAINING_LABEL: training.name},
        "ports": [{"name": "rendezvous", "port": RENDEZVOUS_PORT}],
    }
    return _core_object(training, "Service", workload.service, spec)


def hub_name(training: Training) -> str:
    return f"{training.name}-hub"


def _hub_service(training: Training) -> Object:
    """The Service that gives the hub the same address after another pod has become the hub."""
    hub_labels = {ROLE_LABEL: str(Role.PREPARE), RESIDENT_LABEL: "true"}
    selector = {TRAINING_LABEL: training.name, **hub_labels}
    spec = {"selector": selector, "ports": [{"name": "hub", "port": contract.HUB_PORT}]}
    return _core_object(training, "Service", hub_name(training), spec)


def set_hub_token(job: Object, token: str) -> None:
    """Give a hub the token that it shares with the operator. An environment variable is safe
    enough, because anyone who can read it could also mount the exchange volume and write to it."""
    environment = job["spec"]["template"]["spec"]["containers"][0]["env"]
    environment.append({"name": contract.HUB_TOKEN_ENV, "value": token})


def build_job(
    workload: Workload, controller_image: str, defaults: PodDefaults = BUILT_IN
) -> Object:
    """Build a workload's Job. A participant at a site gets a remote Job, which starts no pods: the
    gateway offers its task to the site and writes its status."""
    training, key = workload.training, workload.key
    labels = {
        "app.kubernetes.io/managed-by": "fedtrain",
        TRAINING_LABEL: training.name,
        ROLE_LABEL: str(key.role),
        ROUND_LABEL: str(key.round),
        ATTEMPT_LABEL: str(key.attempt),
    }
    if key.participant:
        labels[PARTICIPANT_LABEL] = key.participant
    if workload.resident:
        labels[RESIDENT_LABEL] = "true"
    document: Object = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": workload.name,
            "namespace": training.namespace,
            "labels": pod_settings.copy_labels(training) | labels,
            "annotations": {SPEC_HASH_ANNOTATION: resident_pods.hash_spec(training.spec, key)},
            "ownerReferences": [owner_reference(training)],
        },
    }
    if workload.site is not None:
        offer = json.dumps(Offer.from_workload(workload).to_document(), separators=(",", ":"))
        document["metadata"]["labels"][SITE_LABEL] = workload.site
        document["metadata"]["annotations"][OFFER_ANNOTATION] = offer
        return {**document, "spec": _remote_job_spec(workload, labels, controller_image, defaults)}
    document["metadata"]["labels"] = (training.status.labels or {}) | labels
    if (queue := training.queue) is not None:
        document["metadata"]["labels"][QUEUE_LABEL] = queue
    defaults = pod_settings.select_defaults(training, defaults)
    workload = pod_settings.add_default_resources(workload, defaults)
    settings = pod_settings.resolve_workload(workload, defaults)
    annotations = settings.annotations | _kueue_topology_annotation(workload)
    settings = replace(settings, annotations=annotations)
    if digest := corrections.hash_settings(training, key.role, defaults):
        document["metadata"]["annotations"][SETTINGS_HASH_ANNOTATION] = digest
    if gangs.is_gang(workload):
        document["metadata"]["annotations"] |= gangs.build_annotations(workload)
    if key.role is Role.FETCH:
        labels[EGRESS_LABEL] = digest
    pod = {
        **_pod_spec(workload, controller_image, defaults),
        **_topology_spread(workload, labels),
        **_pod_affinity(workload, labels),
        **_scheduling_group(workload),
    }
    return {
        **document,
        "spec": {
            # A queued Job starts suspended, and Kueue resumes it; the operator never updates Jobs.
            **({"suspend": True} if queue is not None else {}),
            "completionMode": "Indexed",
            "completions": workload.nodes,
            "parallelism": workload.nodes,
            "backoffLimit": 0,
            "podReplacementPolicy": "Failed",
            "activeDeadlineSeconds": _time_limit(workload),
            "podFailurePolicy": {"rules": _failure_rules(key.role)},
            "template": pod_settings.build_template(settings, labels, pod),
        },
    }


def _time_limit(workload: Workload) -> int:
    """Seconds after which Kubernetes ends a Job.

    A site's agent ends a trial itself, so this limit matters only if the agent dies. The agent
    allows `trial_seconds` once for starting the pods and once for running them, hence the factor.
    """
    if workload.trial_seconds is None:
        return int(JOB_TIME_LIMIT.total_seconds())
    return 2 * workload.trial_seconds + 60


def _remote_job_spec(
    workload: Workload, labels: dict[str, str], controller_image: str, defaults: PodDefaults
) -> Object:
    """The spec of a remote Job, with a pod template only because the API server requires one.
    Policies for pods also check that template, so it has the settings of an aggregator."""
    spec = workload.training.spec
    container = {
        "name": str(workload.key.role),
        "image": controller_image,
        "resources": (spec.aggregation.resources or defaults.aggregation_resources).to_dict(),
        "securityContext": {**CONTAINER_SECURITY_CONTEXT, "readOnlyRootFilesystem": True},
    }
    pod = {
        # If anything makes a pod from this template, the gate keeps it from starting.
        "schedulingGates": [{"name": REMOTE_SCHEDULING_GATE}],
        "containers": [container],
        **_select_scheduling(spec, TrainerFields()),
    }
    settings = pod_settings.resolve_settings(workload.training, defaults)
    template = pod_settings.build_template(settings, labels, pod)
    return {
        "managedBy": REMOTE_MANAGED_BY,
        # Kueue's default queue also captures this Job, and would reserve quota for each pod.
        "parallelism": 0,
        "completions": 1,
        "backoffLimit": 0,
        "template": template,
    }


def _select_scheduling(spec: TrainingSpec, trainer: TrainerFields) -> Object:
    """The fields that a pod takes as they are from its trainer, or else from spec.scheduling."""
    usual = {} if spec.scheduling is None else spec.scheduling.to_dict()
    given = usual | trainer.to_dict()
    names = ("runtimeClassName", "priorityClassName", "schedulerName", "resourceClaims")
    return {name: given[name] for name in names if given.get(name)}


def _topology_spread(workload: Workload, labels: Object) -> Object:
    """Prefer to spread the shards of an aggregation over nodes, to use all their bandwidth."""
    if workload.key.role is not Role.AGGREGATE or workload.nodes == 1:
        return {}
    constraint = {
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": labels},
    }
    return {"topologySpreadConstraints": [constraint]}


def _pod_affinity(workload: Workload, labels: Object) -> Object:
    """Place all pods of an attempt on nodes with the same value of the label `topology.key`."""
    topology = workload.trainer.topology if workload.trainer is not None else None
    if topology is None or topology.by != "Scheduler" or workload.nodes == 1:
        return {}
    # The first pod matches its own affinity term, so any node may get it (InterPodAffinity).
    term = {"topologyKey": topology.key, "labelSelector": {"matchLabels": labels}}
    kind = "requiredDuringSchedulingIgnoredDuringExecution"
    terms: list[Object] = [term]
    if topology.mode == "Preferred":
        kind = "preferredDuringSchedulingIgnoredDuringExecution"
        terms = [{"weight": 100, "podAffinityTerm": term}]
    return {"affinity": {"podAffinity": {kind: terms}}}


def _scheduling_group(workload: Workload) -> Object:
    if not gangs.is_gang(workload):
        return {}
    return {"schedulingGroup": {"podGroupName": workload.name}}


def has_resource_claims(job: Object) -> bool:
    return "resourceClaims" in job["spec"]["template"]["spec"]


def has_pod_group(job: Object) -> bool:
    return "schedulingGroup" in job["spec"]["template"]["spec"]


def remove_pod_group(job: Object) -> None:
    """Let the pods of a Job start one by one, because the cluster has no PodGroups."""
    del job["spec"]["template"]["spec"]["schedulingGroup"]


def strip_large_fields(job: Object) -> None:
    """Drop the offer and most of the pod template from a listed Job, as they may take megabytes.
    The fields that `build_pod_group` and `job_status` read stay."""
    (job["metadata"].get("annotations") or {}).pop(OFFER_ANNOTATION, None)
    pod = job["spec"]["template"]["spec"]
    names = ("schedulingGroup", "priorityClassName", "schedulerName")
    kept = {name: pod[name] for name in names if name in pod}
    job["spec"]["template"] = {"spec": kept}


def build_pod_group(job: Object) -> Object | None:
    """The PodGroup for which a listed Job's pods wait, if any. The Job owns it."""
    if not has_pod_group(job):
        return None
    pod = job["spec"]["template"]["spec"]
    priority = pod.get("priorityClassName")
    return {
        "apiVersion": "scheduling.k8s.io/v1beta1",
        "kind": "PodGroup",
        "metadata": {
            "name": pod["schedulingGroup"]["podGroupName"],
            "namespace": job["metadata"]["namespace"],
            "labels": {TRAINING_LABEL: job["metadata"]["labels"][TRAINING_LABEL]},
            "ownerReferences": [
                {
                    "apiVersion": "batch/v1",
                    "kind": "Job",
                    "name": job["metadata"]["name"],
                    "uid": job["metadata"]["uid"],
                    "controller": True,
                }
            ],
        },
        "spec": {
            "schedulingPolicy": {"gang": {"minCount": job["spec"]["completions"]}},
            # torchrun cannot continue if one of its pods is lost.
            "disruptionMode": {"all": {}},
            **({"priorityClassName": priority} if priority is not None else {}),
        },
    }


def _kueue_topology_annotation(workload: Workload) -> Object:
    """The annotation by which Kueue places the pods of a Job near each other (KEP-2724)."""
    topology = workload.trainer.topology if workload.trainer is not None else None
    if topology is None or topology.by != "Queue":
        return {}
    name = f"kueue.x-k8s.io/podset-{topology.mode.lower()}-topology"
    return {name: topology.key}


def _failure_rules(role: Role) -> list[Object]:
    """The rules of a Job's pod failure policy. The condition of a failed Job names the rule that
    applied, even if the pods are gone.

    The exit code TRY_AGAIN has no rule. A trainer exits with TRY_AGAIN after SIGTERM, so a rule
    would fail the Job whenever a queue evicts it."""
    fatal = [int(Exit.CONTRACT), int(Exit.DATA)]
    if role.traits.aggregates or role is Role.OPEN:
        fatal.append(int(Exit.VERDICTS))
    free = [int(Exit.EXCHANGE)]
    return [
        {
            "action": "FailJob",
            "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
        },
        *(
            {
                "action": "FailJob",
                "onExitCodes": {"containerName": str(role), "operator": "In", "values": codes},
            }
            for codes in (fatal, free)
        ),
    ]


def _pod_spec(workload: Workload, controller_image: str, defaults: PodDefaults) -> Object:
    trainer = workload.trainer or TrainerFields()
    sources, mounts = volumes.build_volumes(workload)
    pod: Object = {
        "subdomain": workload.service,
        "containers": [_container(workload, controller_image, mounts, defaults)],
        "volumes": sources,
        **_select_scheduling(workload.training.spec, trainer),
    }
    if workload.checks_custom_strategy:
        pod["initContainers"] = [_strategy_check_container(workload.training.spec, defaults)]
        # It must not leave files in the /tmp, and so the HOME, of the container that follows.
        sources.append({"name": "strategy-tmp", "emptyDir": {}})
    if trainer.termination_grace_period_seconds is not None:
        pod["terminationGracePeriodSeconds"] = trainer.termination_grace_period_seconds
    return pod


def choose_resources(workload: Workload, defaults: PodDefaults = BUILT_IN) -> Object | None:
    """The requests and limits of a workload's container, if it has any."""
    spec = workload.training.spec
    own = (workload.trainer or spec.aggregation).resources
    if workload.key.role is Role.OUTPUT and spec.output is not None:
        if spec.output.merge:
            own = _add_merge_memory(own or defaults.aggregation_resources)
        own = spec.output.resources or own
    if own is not None:
        return own.to_dict()
    runs_own_code = workload.trainer is None or workload.key.role is Role.OPEN
    return defaults.aggregation_resources.to_dict() if runs_own_code else None


def _add_merge_memory(resources: Resources) -> Resources:
    """The aggregator's resources, with at least the memory that a merge's libraries take."""
    requests, limits = dict(resources.requests or {}), dict(resources.limits or {})
    for amounts in (requests, limits):
        if "memory" in amounts:
            amounts["memory"] = max(amounts["memory"], MERGE_MEMORY, key=parse_quantity)
    if "memory" not in requests | limits:
        requests["memory"] = MERGE_MEMORY
    return Resources(requests=requests or None, limits=limits or None)


def _container(
    workload: Workload, controller_image: str, mounts: list[Object], defaults: PodDefaults
) -> Object:
    trainer = workload.trainer
    container: Object = {
        "name": str(workload.key.role),
        "env": _container_env(workload),
        "volumeMounts": mounts,
        "securityContext": dict(CONTAINER_SECURITY_CONTEXT),
        "terminationMessagePolicy": "File",
    }
    if (resources := choose_resources(workload, defaults)) is not None:
        container["resources"] = resources
    if trainer is None:
        aggregation = workload.training.spec.aggregation
        container["image"] = (
            aggregation.image if workload.runs_custom_strategy else controller_image
        )
        if (merger := workload.merger) is not None:
            container["image"] = merger.image
            if merger.image_pull_policy is not None:
                container["imagePullPolicy"] = merger.image_pull_policy
        container["command"] = ["python", "-m", workload.program]
        container["securityContext"]["readOnlyRootFilesystem"] = True
        if workload.resident and workload.key.role is Role.PREPARE:
            container["startupProbe"] = _HUB_PROBE
        return container
    container["image"] = trainer.image
    container["command"] = ["python", "-m", *entrypoint(workload), *(trainer.command or [])]
    if trainer.args:
        container["args"] = list(trainer.args)
    if trainer.image_pull_policy is not None:
        container["imagePullPolicy"] = trainer.image_pull_policy
    if trainer.resource_claims:
        claims = [{"name": claim.name} for claim in trainer.resource_claims]
        container["resources"] = {**container.get("resources", {}), "claims": claims}
    if defaults.read_only_root_filesystem:
        container["securityContext"]["readOnlyRootFilesystem"] = True
    if trainer.ipc_lock:
        container["securityContext"]["capabilities"] = {"drop": ["ALL"], "add": ["IPC_LOCK"]}
    return container


def _strategy_check_container(spec: TrainingSpec, defaults: PodDefaults) -> Object:
    """The init container that loads a Custom strategy before anybody trains. Its pod mounts the
    whole exchange volume and may have the hub's token, but this container gets neither."""
    return {
        "name": STRATEGY_CONTAINER,
        "image": spec.aggregation.image,
        "command": ["python", "-m", *(word.replace("$", "$$") for word in strategy_check(spec))],
        "env": [{"name": "HOME", "value": "/tmp"}],  # noqa: S108 - an emptyDir of the pod
        "volumeMounts": [{"name": "strategy-tmp", "mountPath": "/tmp"}],  # noqa: S108
        "resources": (spec.aggregation.resources or defaults.aggregation_resources).to_dict(),
        "securityContext": {**CONTAINER_SECURITY_CONTEXT, "readOnlyRootFilesystem": True},
        "terminationMessagePolicy": "File",
    }


def strategy_check(spec: TrainingSpec) -> list[str]:
    """The module that checks whether a Custom strategy can be loaded, with its arguments."""
    document = json.dumps(spec.strategy.to_task(), separators=(",", ":"))
    return ["fedtrain.strategies", document, str(spec.quorum.minimum)]


def entrypoint(workload: Workload) -> list[str]:
    """The module that a participant's pods run, with its arguments before the user's command."""
    opens = workload.key.role is Role.OPEN
    return ["fedtrain.sealing"] if opens else ["fedtrain.launch", "--"]


def environment(workload: Workload, root: str) -> dict[str, str]:
    """The environment variables of a workload, which are the same on a cluster and locally."""
    variables = {
        "HOME": "/tmp",  # noqa: S108 - /tmp is an emptyDir of the pod
        contract.TASK_ENV: contract.encode_task(workload.task),
        contract.ROOT_ENV: root,
        contract.DIGESTS_ENV: "blake3",
    }
    if workload.trainer is not None:
        variables |= {
            "PET_NNODES": str(workload.nodes),
            "PET_NPROC_PER_NODE": str(workload.processes_per_node),
        }
        if workload.trainer.termination_grace_period_seconds is not None:
            grace = workload.trainer.termination_grace_period_seconds
            variables[contract.GRACE_ENV] = str(grace)
        if workload.trainer.hang_timeout is not None:
            timeout = parse_duration(workload.trainer.hang_timeout)
            variables[contract.HANG_ENV] = f"{timeout.total_seconds():g}"
    if workload.trial_seconds is not None:
        variables[contract.TRIAL_ENV] = "1"
    if workload.has_scratch:
        variables[contract.SCRATCH_ENV] = SCRATCH_PATH
        if workload.ledger is not None:
            part = workload.ledger.rpartition("/")[2]
            variables[contract.LEDGER_ENV] = f"{contract.LEDGER_MOUNT}/{part}"
    if workload.data is not None:
        variables[contract.DATA_CLAIM_ENV] = workload.data.mount_path
    if workload.fetched is not None:
        variables[contract.BASE_ENV] = contract.BASE_MOUNT
        name = contract.BASE_HUB_ENV if workload.fetched.has_later_files else contract.BASE_NAME_ENV
        variables[name] = workload.fetched.hub
        variables[contract.BASE_REVISION_ENV] = workload.fetched.commit
    if workload.key.role is Role.FETCH and not any(p.site for p in workload.training.spec.parties):
        variables[contract.BASE_LIST_ENV] = "current"
    if workload.base is not None:
        variables[contract.BASE_ENV] = workload.base.folder
    if workload.key.role is Role.OUTPUT:
        variables[contract.OUTPUT_ENV] = contract.OUTPUT_MOUNT
    if workload.secret is not None:
        variables[contract.IDENTITY_ENV] = contract.IDENTITY_MOUNT
    return variables


def _field_ref(name: str, path: str) -> Object:
    return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}


def _container_env(workload: Workload) -> list[Object]:
    # The prepare pod creates the training's folder, so it mounts the root of the exchange volume.
    below = f"/{workload.folder}" if workload.key.role is Role.PREPARE else ""
    own = environment(workload, contract.MOUNT + below)
    if workload.has_scratch and workload.scratch is None:
        own[contract.SCRATCH_EPHEMERAL_ENV] = "1"
    if workload.resident:
        host = f"{hub_name(workload.training)}.{workload.training.namespace}.svc"
        own[contract.HUB_ENV] = f"{host}:{contract.HUB_PORT}"
    if workload.trainer is not None:
        training = workload.training
        service = f"{workload.service}.{training.namespace}.svc"
        own["PET_MASTER_ADDR"] = f"{workload.name}-0.{service}"
        own["PET_MASTER_PORT"] = str(RENDEZVOUS_PORT)
        if workload.ledger is not None:
            own[contract.PROGRESS_ENV] = f"{contract.MOUNT}/updates/{workload.key.participant}"
        elif workload.serves_progress:
            own[contract.PROGRESS_ENV] = str(contract.PROGRESS_PORT)
        # Some clusters advertise shares of one GPU as nvidia.com/gpu. A pod with several of them
        # may see a single device, which is enough if it has a single rank.
        if gpus := min(count_gpus(workload.trainer), workload.processes_per_node):
            own[contract.GPUS_ENV] = str(gpus)
        if workload.trainer.resource_claims:
            own[contract.CLAIMS_DEVICES_ENV] = "1"
        if (threads := cores.count_requested_threads(workload.trainer) or 1) > 1:
            own[contract.THREADS_ENV] = str(threads)
    # Escape each $, or Kubernetes would expand $(NAME), even within the user's parameters.
    variables: list[Object] = [
        {"name": name, "value": value.replace("$", "$$")} for name, value in own.items()
    ]
    if workload.resident:
        uid = f"metadata.labels['{JOB_UID_LABEL}']"
        variables.append(_field_ref(contract.CARRIER_ENV, uid))
    if workload.trainer is not None:
        index = f"metadata.annotations['{INDEX_ANNOTATION}']"
        variables.append(_field_ref("PET_NODE_RANK", index))
        variables.extend(workload.trainer.to_dict().get("env", []))
    if isinstance(workload.task, contract.FetchTask):
        variables.extend(_fetch_env(workload.task.secret))
    return variables


def _fetch_env(secret: str | None) -> list[Object]:
    """The settings of huggingface_hub. Only known keys are taken from the Secret, because others,
    such as PYTHONPATH or LD_PRELOAD, could change what the pod runs."""
    settings = {
        "HF_HUB_DISABLE_PROGRESS_BARS": "1",
        "HF_HUB_DISABLE_TELEMETRY": "1",
        # Plain HTTP needs little memory, and has the same time limit as the other requests.
        "HF_HUB_DISABLE_XET": "1",
        # Its warnings quote addresses, and more users may read logs than Secrets.
        "HF_HUB_VERBOSITY": "critical",
    }
    if secret is not None:
        settings[contract.FETCH_CA_ENV] = f"{contract.FETCH_CA_MOUNT}/{contract.FETCH_CA_FILE}"
    variables: list[Object] = [{"name": name, "value": value} for name, value in settings.items()]
    for key in contract.FETCH_KEYS if secret is not None else ():
        source = {"secretKeyRef": {"name": secret, "key": key, "optional": True}}
        variables.append({"name": key, "valueFrom": source})
    return variables
