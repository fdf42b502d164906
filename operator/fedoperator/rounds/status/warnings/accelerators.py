"""Warns of a recipe that reserves accelerators on which it cannot compute."""

from collections.abc import Iterator

from fedoperator.api import accelerators
from fedoperator.api.trainer import merge_trainers
from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first

CONDITION = "AcceleratorWarning"
REASON = "AcceleratorUnused"


def find_warnings(spec: TrainingSpec) -> Iterator[str]:
    """A script gets no warning, because it chooses its own device."""
    if spec.recipe is None:
        return
    names: list[str] = []
    unused: set[str] = set()
    for party in spec.parties:
        limits = merge_trainers(spec.trainer, party.trainer).limits
        if found := accelerators.list_without_cuda(limits):
            names.append(party.name)
            unused.update(resource[:320] for resource in found)
    if not names:
        return
    yield (
        f"{join_first(names, 3)}: trainer.resources reserves {join_first(sorted(unused), 3)}, "
        "which recipes cannot use. Without a CUDA or ROCm GPU, each rank trains on the CPU with "
        "the model in host memory; request nvidia.com/gpu instead, or use your own script"
    )
