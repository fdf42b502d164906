"""Decides who scores an adapter that is truncated to its `adapterRank`, instead of the whole one.

Only a recipe is known to work at another rank. A script may hard-code its rank, or keep a personal
model of that rank, and neither shows before it has built its model.

A process builds its adapter once, so the global rank needs new processes. A site's agent replaces a
resident recipe when the rank changes. Hosted resident pods may hold the only copy of `rnd.state`,
and a second group beside them would need more GPUs, so they keep their rank. So does a participant
with local layers, because these may include factors of that rank.
"""

from fedoperator.api.participant import Participant
from fedoperator.api.training import TrainingSpec


def has_lower_rank(spec: TrainingSpec, participant: Participant) -> bool:
    return spec.adapters is not None and participant.adapter_rank not in (None, spec.adapters.rank)


def scores_truncated(spec: TrainingSpec, name: str) -> bool:
    """Whether a participant's evaluations cannot use the whole global adapter."""
    participant = spec.participant(name)
    if participant is None or not has_lower_rank(spec, participant):
        return False
    if spec.recipe is None:
        return True
    has_resident_pods = spec.pods == "Resident" and participant.site is None
    return not spec.only_evaluates and (has_resident_pods or spec.exchange.has_local_layers)


def list_truncated(spec: TrainingSpec) -> list[str]:
    """The names of the evaluators who score a truncated adapter."""
    return [name for name in list_lower_ranked(spec) if scores_truncated(spec, name)]


def list_lower_ranked(spec: TrainingSpec) -> list[str]:
    """The names of the evaluators whose `adapterRank` is below the global rank."""
    lower = {one.name for one in spec.participants if has_lower_rank(spec, one)}
    return [name for name in spec.evaluator_names if name in lower]
