"""Builds what a training's Jobs share: Services, NetworkPolicies, keys and the exchange claim."""

from collections.abc import Sequence

from fedoperator.api import API_VERSION
from fedoperator.api import training as training_api
from fedoperator.api.pod_defaults import BUILT_IN, PodDefaults
from fedoperator.api.training import Training
from fedoperator.resources import copies, network_policies, pod_settings, volumes
from fedoperator.resources.labels import HUB_LABELS, TRAINING_LABEL
from fedoperator.resources.metadata import Object
from fedoperator.rounds.workloads import Workload
from fedtrain import contract
from fedtrain.contract import Role

RENDEZVOUS_PORT = 29500
"""Port of the torchrun rendezvous; the default of PyTorch."""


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
    if workload.serves_files:
        owned += [copies.build_key(training, party.name) for party in training.spec.parties]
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
    usual = ["ReadWriteOnce" if exchange.is_served else "ReadWriteMany"]
    spec: Object = {
        "accessModes": list(exchange.access_modes or usual),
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
    selector = {TRAINING_LABEL: training.name, **HUB_LABELS}
    ports = [{"name": "hub", "port": contract.HUB_PORT}]
    if training.spec.exchange.is_served:
        ports.append({"name": "files", "port": contract.FILES_PORT})
    spec = {"selector": selector, "ports": ports}
    return _core_object(training, "Service", hub_name(training), spec)
