"""Writes a phase into a training's status, with the conditions that kubectl and Flux read."""

from collections.abc import Sequence
from datetime import datetime

from fedoperator.api.base import Condition
from fedoperator.api.status import Phase, TrainingStatus
from fedoperator.api.training import Training
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Problem


def set_phase(
    context: Context, status: TrainingStatus, phase: Phase, problem: Problem
) -> TrainingStatus:
    """The status in this phase, with its conditions, as of the current spec."""
    return status.replace(
        observed_generation=context.training.generation,
        phase=phase,
        reason=problem.reason[:80],
        message=problem.message[:2048],
        finished_at=context.now if phase in ("Succeeded", "Failed") else None,
        conditions=_build_conditions(context.training, phase, problem, context.now),
    )


def observe_edit(status: TrainingStatus, generation: int) -> TrainingStatus:
    """The status of a finished training after an edit, for which Helm and Flux wait."""
    conditions = [one.replace(observed_generation=generation) for one in status.conditions]
    return status.replace(observed_generation=generation, conditions=conditions)


def _build_conditions(
    training: Training, phase: Phase, problem: Problem, now: datetime
) -> list[Condition]:
    old = {c.type: c for c in training.status.conditions}
    conditions = []
    for kind in ("Complete", "Failed", "Suspended", "Blocked"):
        of_phase = "Succeeded" if kind == "Complete" else kind
        is_true, before = phase == of_phase, old.get(kind)
        condition = Condition(
            type=kind,
            status="True" if is_true else "False",
            reason=(problem.reason[:80] or phase) if is_true else f"Not{of_phase}",
            message=problem.message[:2048] if is_true else "",
            last_transition_time=now,
            observed_generation=training.generation,
        )
        if before is not None and before.status == condition.status:
            since = {"last_transition_time": before.last_transition_time}
            condition = condition.replace(**since)
        conditions.append(condition)
    return add_health_conditions(conditions)


def add_health_conditions(conditions: Sequence[Condition]) -> list[Condition]:
    """Repeat a true Failed or Blocked under the name that kstatus, and so Flux, looks for.

    A blocked training is not Stalled, because it may only be waiting for a node or a consent, and
    Flux gives up on a stalled resource at once. A running one is not Reconciling, because it would
    outlast any health check's timeout.
    """
    names = {"Failed": "Stalled", "Blocked": "Reconciling"}
    own = [c for c in conditions if c.type not in names.values()]
    true = [c for c in own if c.status == "True" and c.type in names]
    return own + [c.replace(type=names[c.type]) for c in true]
