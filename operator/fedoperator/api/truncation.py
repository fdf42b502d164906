"""Decides who scores an adapter that is truncated to its `adapterRank`, instead of the whole one.

A process builds its adapter once, so the global rank needs new processes. A site's agent replaces a
resident script when the rank changes. Hosted resident pods may hold the only copy of `rnd.state`,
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
    if participant is None or spec.only_evaluates or not has_lower_rank(spec, participant):
        return False
    has_resident_pods = spec.pods == "Resident" and participant.site is None
    return has_resident_pods or spec.exchange.has_local_layers


def list_truncated(spec: TrainingSpec) -> list[str]:
    """The names of the evaluators who score a truncated adapter."""
    if spec.evaluation is None or spec.evaluator is not None:
        return []
    names = [name for name in spec.by_name if spec.evaluation.by in ("Participants", name)]
    return [name for name in names if scores_truncated(spec, name)]
