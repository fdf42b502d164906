"""Warns of a training that may take a shared volume away from the group that owns it.

The kubelet gives every file of a writable volume to the pod's fsGroup, and lets that group read and
write it, unless the top directory already has this group and mode 2770. A supplemental group does
not prevent that, and is the only sign of a share that a spec has.
"""

from collections.abc import Iterator

from fedoperator.api.security import Security
from fedoperator.api.trainer import merge_trainers
from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first


def find_warnings(spec: TrainingSpec) -> Iterator[str]:
    default = Security().fs_group
    groups = [group for group in spec.security.supplemental_groups or () if group != default]
    if not groups or spec.security.ids.get("fsGroup") != default:
        return
    claims = list(dict.fromkeys(_list_written_claims(spec)))
    if not claims:
        return
    yield (
        f"the training writes to {join_first(claims, 3)}, so Kubernetes may give all files there "
        f"to group {default}, despite supplementalGroups; to leave a share's files alone, set "
        f"spec.security.fsGroup to its group, such as {groups[0]}, and give its top directory that "
        "group and mode 2770"
    )


def _list_written_claims(spec: TrainingSpec) -> Iterator[str]:
    """The claims that pods write to, except for the new one that the operator creates."""
    if spec.output is not None:
        yield spec.output.claim_name
    if spec.exchange.claim_name is not None:
        yield spec.exchange.claim_name
    for party in spec.parties:
        if party.scratch is not None:
            yield party.scratch.claim_name
        for volume in merge_trainers(spec.trainer, party.trainer).volumes or ():
            if volume.persistent_volume_claim is not None and not volume.read_only:
                yield volume.persistent_volume_claim.claim_name
