"""Builds the parts of pods that a served exchange volume needs: the participants' copies and keys,
and what the hub mounts to serve them. `fedtrain.hub.pod_copy` describes a copy."""

import secrets
from collections.abc import Mapping

from fedoperator.api.adapters import BaseCopy
from fedoperator.api.field_types import SCRATCH_PATH
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.resources import claims
from fedoperator.resources.metadata import Object, View
from fedoperator.rounds.jobs.resident_pods import hash_spec
from fedoperator.rounds.workloads import Workload
from fedtrain import contract

_COPY_MOUNT, _KEYS_MOUNT = f"{contract.MOUNT}/copy", "/keys"
_KEY = "key"

NODE_DISK_LIMIT = 2**30
"""A larger copy gets a disk of its own, because it could get the pod evicted from its node. This is
what GKE Autopilot allows a pod that requests nothing, and Kueue might not admit a request."""

_COPIED_MODELS = 5
"""A resident pod has two global models and an update, and SCAFFOLD's state may double two."""

_HAS_COPIED = (
    f"import os, sys; os.path.exists('/tmp/{contract.COPIED_FILE}') "
    "or sys.exit('still copying the model from the hub, which is normal')"
)
PROBE: Object = {
    "exec": {"command": ["python", "-I", "-S", "-c", _HAS_COPIED]},
    "periodSeconds": 2,
    "timeoutSeconds": 10,
    "failureThreshold": 300_000,
}
"""A pod is ready, and so its deadline starts, once it has copied its inputs."""


def build_key(training: Training, participant: str) -> Object:
    """The Secret with a participant's new key. Its name has the training's uid, so that an existing
    one is the training's own, which the operator may not read to find out."""
    metadata = {"name": _name_key(training, participant), "namespace": training.namespace}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "immutable": True}
    return secret | {"stringData": {_KEY: secrets.token_hex(32)}}


def _name_key(training: Training, participant: str) -> str:
    return f"{training.name}-{training.uid}.{participant}"


def find_served_base(spec: TrainingSpec, known: Mapping[str, View]) -> BaseCopy | None:
    """The claim of spec.model.base, if the hub serves it so that it ties nobody to its node.
    Participants mount one that several nodes can, or that they need anyway. `known` has claims."""
    base = spec.model.base.claim if spec.model.base else None
    if base is None or not spec.exchange.is_served:
        return None
    own = [party.base.claim_name for party in spec.parties if party.base is not None]
    if len(own) == len(spec.parties) or base.claim_name in {*own, *spec.private_claims}:
        return None
    claim = known.get(base.claim_name)
    return base if claim is None or claims.is_single_node(claim) else None


def copies_base(workload: Workload) -> bool:
    """Whether a participant's pods copy their base model from the hub."""
    if workload.base is None:
        return workload.has_copy and workload.fetched is not None
    return workload.base == find_served_base(workload.training.spec, workload.claims)


def build_variables(workload: Workload) -> dict[str, str]:
    """The variables of the hub or a participant, apart from the address and a participant's key."""
    if workload.serves_files:
        variables = {contract.FILES_KEY_ENV: _KEYS_MOUNT}
        if (base := find_served_base(workload.training.spec, workload.claims)) is not None:
            variables[contract.BASE_CLAIM_ENV] = contract.IMPORT_MOUNT
            variables[contract.BASE_ENV] = f"{contract.IMPORT_MOUNT}/{base.path or ''}"
        return variables
    variables = {
        contract.COPIES_ENV: f"{SCRATCH_PATH}/.copies" if _has_scratch(workload) else _COPY_MOUNT,
        contract.COPY_BASE_ENV: "1" if copies_base(workload) else "",
        contract.FLUSH_ENV: "0",  # the hub flushes an update before it counts
    }
    may_train = workload.key.role is contract.Role.TRAIN or workload.resident
    if _has_scratch(workload) and may_train and workload.key.role.traits.runs_script:
        variables[contract.SPEC_HASH_ENV] = hash_spec(workload.training.spec, workload.key)
    return variables


def build_key_variable(workload: Workload) -> Object:
    source = {"name": _name_key(workload.training, workload.key.participant), "key": _KEY}
    return {"name": contract.FILES_KEY_ENV, "valueFrom": {"secretKeyRef": source}}


def add_hub_volumes(workload: Workload, volumes: list[Object], mounts: list[Object]) -> None:
    sources = []
    for party in workload.training.spec.parties:
        name = _name_key(workload.training, party.name)
        sources.append({"secret": {"name": name, "items": [{"key": _KEY, "path": party.name}]}})
    volumes.append({"name": "keys", "projected": {"sources": sources}})
    mounts.append({"name": "keys", "mountPath": _KEYS_MOUNT, "readOnly": True})
    if (base := find_served_base(workload.training.spec, workload.claims)) is not None:
        claim = {"claimName": base.claim_name, "readOnly": True}
        volumes.append({"name": "base", "persistentVolumeClaim": claim})
        mounts.append({"name": "base", "mountPath": contract.IMPORT_MOUNT, "readOnly": True})


def add_copy_volume(workload: Workload, volumes: list[Object], mounts: list[Object]) -> None:
    """Give a pod without a scratch claim room for its copy."""
    if _has_scratch(workload):
        return
    training, trainer = workload.training, workload.trainer
    assert trainer is not None, "only participants have copies"
    exchange = workload.claims.get(training.spec.exchange.claim_for(training.name))
    size = _measure_own_copy(workload, exchange)
    storage_class = exchange["spec"].get("storageClassName") if exchange else None
    # A new disk needs fsGroup, which a pod that writes to a user's claim does not get.
    writes = any(one.persistent_volume_claim and not one.read_only for one in trainer.volumes or ())
    source: Object = {"emptyDir": {}}
    if size > NODE_DISK_LIMIT and storage_class and not writes:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
        template = {"spec": spec | {"storageClassName": storage_class}}
        source = {"ephemeral": {"volumeClaimTemplate": template}}
    volumes.append({"name": "copy", **source})
    mounts.append({"name": "copy", "mountPath": _COPY_MOUNT})


def measure_copy(model: int, base: int) -> int:
    """The bytes to ask for, given those of the global model and of a base model that is copied."""
    return (_COPIED_MODELS * model + base) * 11 // 10  # A file system keeps some room for itself.


def _measure_own_copy(workload: Workload, exchange: View | None) -> int:
    """Where no bytes are known, the size of the claim that holds the files stands in for them."""
    volume = int(claims.get_size(exchange)) if exchange else 0
    base = 0
    if copies_base(workload) and workload.fetched is not None and workload.base is None:
        base = workload.fetched.size or volume
    elif copies_base(workload) and workload.base is not None:
        claim = workload.claims.get(workload.base.claim_name)
        base = int(claims.get_size(claim)) if claim else 0
    model = workload.training.status.global_model
    if model is not None and model.size is not None:
        return measure_copy(model.size, base)
    return volume + base


def _has_scratch(workload: Workload) -> bool:
    """The initial model's pod gets no scratch claim, which it could bind far from the data."""
    return workload.has_scratch and workload.scratch is not None
