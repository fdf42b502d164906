"""The part of a training's status that says how far its tasks are, and when it will end."""

from datetime import datetime
from typing import Annotated

from pydantic import Field

from fedoperator.api.base import ShortText, StatusModel

MAX_TASKS = 20
"""The most tasks in a status. Prometheus has all of them."""

STARTING = "Starting"
"""Stage of a task whose pods are not ready yet."""


class TaskActivity(StatusModel):
    """How far a task is. Its own pods report the figures, and nothing checks them."""

    name: ShortText = ""
    """Name of the participant that does the task; empty for fedtrain's own tasks."""

    role: ShortText
    """Role of the task, such as train, evaluate or alone."""

    round: int
    """Number of the round that the task belongs to."""

    attempt: int = 1
    """Number of the attempt at the task."""

    stage: ShortText
    """Starting, Loading, ReadingData, Training, Evaluating or Uploading. It is Running if the task
    reports no progress, which the coordinator never gets with a privacy budget."""

    started_at: datetime | None = None
    """When all pods of the attempt were first ready."""

    step: int | None = None
    """Finished optimizer steps in the stage Training, and finished records in other stages."""

    total: int | None = None
    """Number of steps or records in the stage, if the task knows it."""

    loss: float | None = None
    """Mean training loss of the last ten steps. The coordinator gets none with secure aggregation,
    or from a site whose owner has not allowed it."""

    speed: float | None = None
    """Tokens, records or steps per second, as `unit` says."""

    unit: ShortText | None = None
    """What `speed` counts: Tokens, Records or Steps."""

    gpu_memory: int | None = None
    """The most bytes that the task's first process has reserved on its GPU."""

    ends_at: datetime | None = None
    """When the stage is expected to end."""

    advanced_at: datetime | None = None
    """When the task last advanced."""


class Activity(StatusModel):
    """What the training is doing. The operator refreshes it when it writes the status anyway, and
    otherwise at most every 30 seconds. No decision depends on it."""

    updated_at: datetime
    """When the operator last refreshed this."""

    summary: ShortText = ""
    """Stage and step of the first entry of `tasks`, like Training 1200/4580."""

    left: ShortText = ""
    """Time from `updatedAt` to `endsAt`, like 12m."""

    round: int = 0
    """Number of the round that `roundEndsAt` is about."""

    round_seconds: float | None = None
    """Moving average of the time between the starts of two rounds, without long waits for pods."""

    round_ends_at: datetime | None = None
    """When the round is expected to end. It follows the participants' progress if all report any,
    and `roundSeconds` otherwise."""

    ends_at: datetime | None = None
    """When the last round is expected to end. The last evaluation, the baseline Alone and
    fine-tuning come after that."""

    finishes_at: datetime | None = None
    """When those are expected to have ended too. Starting their pods and writing spec.output are
    not counted, nor are evaluations until one has finished. Not set while
    their tasks wait or are long overdue, and with shared noise if Alone or fine-tuning follows."""

    training_seconds: float | None = None
    """How long the participants took for the last round's training, without waits."""

    evaluation_seconds: float | None = None
    """How long the last evaluation took."""

    tasks: Annotated[list[TaskActivity], Field(max_length=MAX_TASKS)] = []
    """Up to 20 tasks that are starting or running, those that will take longest first."""
