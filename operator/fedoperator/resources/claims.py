"""Reads PersistentVolumeClaims: who needs them, why one has no volume, and how one differs from
what a training asks for."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal

from fedoperator.api.field_types import parse_quantity
from fedoperator.api.training import TrainingSpec
from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.resources.metadata import View, get_label
from fedoperator.rounds.observed import Problem

KIND = "PersistentVolumeClaim"

UPLOAD_ANNOTATION = "fedtrain.dev/upload-unfinished"
"""Marks a claim until `fedtrain apply` has verified all of its files."""

_SELECTED_NODE = "volume.kubernetes.io/selected-node"
SITES_CLAIM = "fedtrain-sites"
_MANAGER_LABEL = "app.kubernetes.io/managed-by"


@dataclass(frozen=True, slots=True)
class ClaimUse:
    """A claim that a participant's pods mount, and the participant's field that names it."""

    claim: str
    participant: str
    field: str


def list_uses(spec: TrainingSpec) -> Iterator[ClaimUse]:
    """The claims of the participants in this cluster, without the exchange volume."""
    for party in (party for party in spec.parties if party.site is None):
        own = {"data": party.data, "scratch": party.scratch, "base": spec.base_for(party)}
        for field, volume in own.items():
            if volume is not None:
                yield ClaimUse(volume.claim_name, party.name, field)
        more = [volume.to_dict() for volume in spec.trainer_for(party).volumes or ()]
        for name in list_mounted({"volumes": more}):
            yield ClaimUse(name, party.name, "volumes")


def list_mounted(pod: View) -> list[str]:
    """The names of the claims in a pod's spec."""
    sources = (volume.get("persistentVolumeClaim") for volume in pod.get("volumes") or ())
    return [source["claimName"] for source in sources if source]


def list_temporary(job: View) -> list[View]:
    """The volumes of a Job's pods for which Kubernetes makes a claim."""
    volumes = job["spec"].get("template", {}).get("spec", {}).get("volumes") or ()
    return [volume for volume in volumes if "ephemeral" in volume]


def find_exchange(pod: View) -> str | None:
    """The claim of the exchange volume, if a training's pod mounts that."""
    volumes = [volume for volume in pod["volumes"] if volume["name"] == "exchange"]
    return next(iter(list_mounted({"volumes": volumes})), None)


def is_single_node(claim: View) -> bool:
    """Whether the access modes promise only one node. The volume may still allow more, like NFS."""
    return not {"ReadWriteMany", "ReadOnlyMany"} & set(claim["spec"]["accessModes"])


def get_size(claim: View) -> Decimal:
    """The bytes that a claim asks for."""
    return parse_quantity(claim["spec"]["resources"]["requests"]["storage"])


def is_bound(claim: View) -> bool:
    return bool(claim["spec"].get("volumeName"))


def get_selected_node(claim: View) -> str | None:
    """The node of the claim's first pod, if its class waited for one."""
    node: str | None = (claim["metadata"].get("annotations") or {}).get(_SELECTED_NODE)
    return node


def find_unfinished_upload(claim: View) -> Problem | None:
    if UPLOAD_ANNOTATION not in (claim["metadata"].get("annotations") or {}):
        return None
    name = claim["metadata"]["name"]
    remedy = f"repeat `fedtrain apply FILE --claim {name}=FOLDER`"
    message = f"the upload to {KIND} {name!r} has not finished; {remedy}"
    return Problem(reason="UploadUnfinished", message=message)


def explain_unbound(claim: View, warning: str | None) -> Problem:
    """Why a claim has no volume, given the text of its last warning event."""
    meta, spec = claim["metadata"], claim["spec"]
    storage_class, training = spec.get("storageClassName"), get_label(claim, TRAINING_LABEL)
    is_exchange, is_upload = _is_from_spec(claim), find_unfinished_upload(claim) is not None
    prefix = "exchange." if is_exchange or is_upload else ""
    modes, again = "accessModes to [ReadWriteOnce]", "create the claim again"
    if is_exchange:
        modes = f"access to Served and exchange.{modes}"
        again = "apply the training again"
    elif meta["name"] == SITES_CLAIM and get_label(claim, _MANAGER_LABEL) == "Helm":
        prefix, modes = "the chart's gateway.exchange.", "accessMode to ReadWriteOnce"
        again = "then `helm upgrade`"
    change = f"set {prefix}storageClassName to a class from `kubectl get storageclass`"
    if not storage_class:
        cause = "the cluster has no default StorageClass, and no PersistentVolume matches"
    else:
        cause = warning[:600].rstrip(".") if warning else "its class has not provided one yet"
        if not is_single_node(claim):
            change = (
                f"set {prefix}{modes} for a disk, or "
                f"{prefix}storageClassName to a class that offers ReadWriteMany"
            )
    objects = f"fedt/{training} pvc/{meta['name']}" if is_exchange else f"pvc/{meta['name']}"
    remedy = f"{change}, run `kubectl delete {objects} -n {meta['namespace']}`, and {again}"
    if is_upload:  # the command deletes it, and makes the next one like the exchange
        remedy = f"interrupt `fedtrain apply`, {change}, and repeat the command"
    message = (
        f"{KIND} {meta['name']!r} (class {storage_class or 'none'}, {_format_modes(claim)}) has no "
        f"volume: {cause}. If this lasts, {remedy}"
    )
    return Problem(reason="ClaimUnbound", message=message)


def compare(existing: View, wanted: View) -> Problem | None:
    """How the exchange claim of an earlier training falls short of the one that the spec asks for.
    A larger volume will do, and so will one that more nodes can mount."""
    has, wants, meta = existing["spec"], wanted["spec"], existing["metadata"]
    differences = []
    if wants.get("storageClassName") not in (None, has.get("storageClassName")):
        found = has.get("storageClassName") or "none"
        differences.append(f"class {found} instead of {wants['storageClassName']}")
    suffices = is_bound(existing) and "ReadWriteMany" in has["accessModes"]
    if set(has["accessModes"]) != set(wants["accessModes"]) and not suffices:
        differences.append(f"{_format_modes(existing)} instead of {_format_modes(wanted)}")
    only_grows = not differences
    size, wanted_size = (spec["resources"]["requests"]["storage"] for spec in (has, wants))
    if parse_quantity(size) < parse_quantity(wanted_size):
        differences.append(f"size {size} instead of {wanted_size}")
    if not differences:
        return None
    target = f"pvc {meta['name']} -n {meta['namespace']}"
    remedy = f"It is empty, so run `kubectl delete {target}`, and the operator creates a new one"
    if is_bound(existing):
        patch = json.dumps({"spec": {"resources": wants["resources"]}}, separators=(",", ":"))
        grow = f"If its class can expand volumes, run `kubectl patch {target} -p '{patch}'`. "
        remedy = (
            f"{grow if only_grows else ''}To keep the models on it, delete this training and apply "
            f"it with another name, or with exchange.claimName: {meta['name']}. To discard them, "
            f"run `kubectl delete {target}`"
        )
    message = (
        f"{KIND} {meta['name']!r} is left from an earlier training and differs from "
        f"spec.exchange: it has {', '.join(differences)}. {remedy}"
    )
    return Problem(reason="ClaimDiffers", message=message)


def describe_sharing(single: Sequence[View], *, does_serving_help: bool = True) -> str:
    """What to change so that pods with these single-node claims can run on other nodes."""
    steps = []
    if any(map(_is_from_spec, single)):
        served = "exchange.access: Served, or with " if does_serving_help else ""
        steps.append(
            f"create a new training with {served}exchange.accessModes: "
            "[ReadWriteMany] and an exchange.storageClassName that offers it"
        )
    if others := [claim["metadata"]["name"] for claim in single if not _is_from_spec(claim)]:
        steps.append(f"move the files of {', '.join(others)} to ReadWriteMany storage")
    return f"to use other nodes, {', and '.join(steps)}"


def _is_from_spec(claim: View) -> bool:
    """Whether the operator made the claim from spec.exchange."""
    return bool(claim["metadata"]["name"] == f"{get_label(claim, TRAINING_LABEL)}-exchange")


def _format_modes(claim: View) -> str:
    return " and ".join(claim["spec"]["accessModes"])
