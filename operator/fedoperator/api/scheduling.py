"""spec.scheduling: the queue, the priority and the scheduler of all pods of a training.

The queue is a LocalQueue of Kueue. Kueue admits a Job by ending its suspension, and may suspend the
Job again.
"""

from typing import Annotated, Any

from pydantic import Field

from fedoperator.api.base import Model, Rule
from fedoperator.api.field_types import ObjectName

QUEUE_LABEL = "kueue.x-k8s.io/queue-name"
"""Label that marks a Job as one that Kueue manages."""

KUEUE_LABELS = (QUEUE_LABEL, "kueue.x-k8s.io/priority-class")
"""Kueue's labels that a training passes on to its Jobs."""


class Scheduling(Model):
    """How all pods of the training are scheduled, including fedtrain's own. A trainer's settings
    take precedence for its pods. Changes apply only to pods that are created afterwards."""

    # The name becomes a label value, so it is shorter than an object's name and has no dots.
    queue_name: (
        Annotated[
            str,
            Field(
                pattern="^[a-z0-9]([-a-z0-9]*[a-z0-9])?$",
                min_length=1,
                max_length=63,
                title="name of a queue",
                json_schema_extra={"example": "team-a"},
            ),
        ]
        | None
    ) = None
    """Kueue LocalQueue in the training's namespace. Each Job is created suspended, and starts when
    Kueue admits it. Defaults to the label kueue.x-k8s.io/queue-name that the training had at its
    start, except that topology.by: Queue needs this field. With a queue, a resident training runs
    as PerRound."""

    priority_class_name: ObjectName | None = None
    """PriorityClass of the pods, as in core/v1; trainer.priorityClassName takes precedence."""

    scheduler_name: ObjectName | None = None
    """Scheduler of the pods, as in core/v1; trainer.schedulerName takes precedence."""

    gang: bool = False
    """Start the pods of a participant with several nodes all together, or none of them. This
    needs Volcano or KAI as schedulerName, or PodGroups (scheduling.k8s.io/v1beta1). Otherwise the
    pods start one by one, and the event GangUnavailable reports it."""


def _has_queue(spec: Any) -> bool:
    return spec.scheduling is not None and spec.scheduling.queue_name is not None


def _needs_queue(spec: Any) -> bool:
    topologies = [trainer.topology for trainer in spec.trainers_by_path.values()]
    return any(topology is not None and topology.by == "Queue" for topology in topologies)


def _cel_needs_no_queue(trainer: str) -> str:
    return f"(!has({trainer}.topology) || {trainer}.topology.by == 'Scheduler')"


_QUEUED = "has(self.scheduling) && has(self.scheduling.queueName)"
_EVALUATOR = "self.evaluation.evaluator"
_BY_SCHEDULER = (
    f"{_cel_needs_no_queue('self.trainer')} && "
    f"self.participants.all(p, !has(p.trainer) || {_cel_needs_no_queue('p.trainer')}) && "
    f"(!has(self.evaluation) || !has({_EVALUATOR}) || !has({_EVALUATOR}.trainer) || "
    f"{_cel_needs_no_queue(f'{_EVALUATOR}.trainer')})"
)

RULES = (
    Rule(
        field="scheduling.queueName",
        cel=f"({_QUEUED}) || ({_BY_SCHEDULER})",
        check=lambda spec: _has_queue(spec) or not _needs_queue(spec),
        message=(
            "is missing, but a trainer's topology.by is Queue; set queueName, or set topology.by "
            "to Scheduler"
        ),
    ),
)
"""Validation rules between scheduling.queueName and other fields of the spec."""
