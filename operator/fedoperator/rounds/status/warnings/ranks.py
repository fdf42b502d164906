"""Warns about trainers whose number of ranks is only a guess."""

from collections import defaultdict

from fedoperator.api import accelerators
from fedoperator.api.trainer import TrainerFields, count_accelerators, merge_trainers
from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first, pluralize

REASON = "RanksGuessed"


def find_warnings(spec: TrainingSpec) -> list[str]:
    """One message for each doubt, with the participants to which it applies."""
    names: dict[str, list[str]] = defaultdict(list)
    for party in spec.parties:
        if (doubt := _find_doubt(merge_trainers(spec.trainer, party.trainer))) is not None:
            names[doubt].append(party.name)
    return [
        f"{join_first(some, 3)}: {doubt}; set trainer.processesPerNode"
        for doubt, some in names.items()
    ]


def _find_doubt(trainer: TrainerFields) -> str | None:
    if trainer.processes_per_node is not None:
        return None
    count = count_accelerators(trainer)
    ranks = f"each pod runs {pluralize(max(count, 1), 'rank')}"
    if (guessed := accelerators.find_guessed(trainer.limits)) is not None:
        return f"{ranks}, assuming that the unknown resource {guessed[:320]} is an accelerator"
    if 0 < accelerators.count_gpus(trainer.limits) < count:
        return f"{ranks}, but CUDA may show its MIG slices or shares of a GPU as one device"
    if trainer.resource_claims and count == 0:
        return f"{ranks}, because GPUs in trainer.resourceClaims are not counted"
    return None
