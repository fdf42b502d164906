"""What the checks remember of a participant's earlier tasks, in a file on its scratch volume.

Training and evaluation have a file each, because they may run at the same time.
"""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from fedtrain.checkpoint.round_state import participant_folder
from fedtrain.common.atomic import replace_file
from fedtrain.contract import ParticipantTask, Role
from fedtrain.files import publication

Splits = dict[str, list[str]]
"""The fingerprints of random splits, by a name for the data that was split."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trace:
    """What a script did in one round."""

    steps: int = 0
    order: str | None = None
    """A fingerprint of the shuffled order, if the round left out a part of the records."""
    drawn: int = 0
    """How many records the round drew in that order."""
    schedule: str | None = None
    """A fingerprint of the schedule, if it advanced only once or ended in its warm-up."""
    rates: list[float] = field(default_factory=list)
    """The first two different learning rates of its steps, or the only one, unless a scheduler
    of torch has set them."""
    left_rate: float | None = None
    """The rate with which it left its optimizer."""


@dataclass(slots=True, kw_only=True)
class History:
    round: int = 0
    """The last round that was trained from its beginning, which `trace` describes."""
    trace: Trace = field(default_factory=Trace)
    first_steps: int = 0
    """The steps of the first round with the `spec.parameters` whose fingerprint is `parameters`."""
    parameters: str = ""
    splits: Splits = field(default_factory=dict)
    reported: list[str] = field(default_factory=list)
    """The reasons that tasks have reported, with the most recent one last."""


def read_history(task: ParticipantTask, role: Role) -> History:
    """The history of the participant's tasks in `role`; empty if it is missing or damaged."""
    file = _locate(task, role)
    try:
        fields = json.loads(file.read_text(encoding="utf-8"))
        fields["trace"] = Trace(**fields["trace"])
        return History(**fields)
    except FileNotFoundError, ValueError, TypeError, KeyError:
        return History()


def write_history(task: ParticipantTask, history: History) -> None:
    """Replace the history of the task's role. Raises OSError."""
    file = _locate(task, task.role)
    publication.make_folder(file.parent)
    replace_file(file, json.dumps(asdict(history)))


def _locate(task: ParticipantTask, role: Role) -> Path:
    return participant_folder(task) / f"checks-{role}.json"
