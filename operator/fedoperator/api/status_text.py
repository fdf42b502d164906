"""Converts the texts of a training's status to values. No other code takes them apart.

Released versions store these facts only as text, and a finished training keeps its status.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from fedoperator.api.status import TrainingStatus
from fedoperator.common.formatting import pluralize

NOT_ANSWERED = "the data owner has not answered this request"
"""What the sites of all versions say about a task until its request has an answer."""

_SUCCEEDED = "Succeeded"
_CAVEATS = re.compile(r"; the (?:last model|result is the model of round \d+, which) was ([^;]*)")
_BETWEEN_CAVEATS = ", and was "


@dataclass(frozen=True, slots=True, kw_only=True)
class Success:
    """What the message of a training that has succeeded says.

    Attributes:
        absent: who has not contributed, as in `without north`, or "".
        details: how the training ended.
    """

    absent: str = ""
    details: str

    @property
    def outcome(self) -> str:
        """`Succeeded`, or for example `Succeeded without north`."""
        return f"{_SUCCEEDED} {self.absent}" if self.absent else _SUCCEEDED

    @property
    def has_remarks(self) -> bool:
        """Whether the details go on after `describe_published`."""
        return not self.details.endswith((" rounds published", " round published"))

    @property
    def caveats(self) -> list[str]:
        """Those that `describe_result` was given. Older versions knew fewer kinds, or none."""
        found = _CAVEATS.search(self.details)
        return found[1].split(_BETWEEN_CAVEATS) if found else []

    def to_text(self) -> str:
        return f"{self.outcome}: {self.details}" if self.absent else self.details


def describe_published(count: int) -> str:
    return f"{pluralize(count, 'round')} published"


def describe_result(best_round: int | None, caveats: Sequence[str]) -> str:
    """The clause about the result, which is empty for a last model without caveats."""
    flaws = _BETWEEN_CAVEATS.join(caveats)
    if best_round is None:
        return f"the last model was {flaws}" if flaws else ""
    text = f"the result is the model of round {best_round}"
    return f"{text}, which was {flaws}" if flaws else text


def read_success(status: TrainingStatus) -> Success:
    """Undo `Success.to_text`."""
    prefix = f"{_SUCCEEDED} "
    if not status.message.startswith(prefix):
        return Success(details=status.message)
    absent, _, details = status.message.removeprefix(prefix).partition(": ")
    return Success(absent=absent, details=details)


def is_only_unanswered(status: TrainingStatus) -> bool:
    """Whether the message of a wait for consent says no more than that an owner has not answered.
    Sites report the same reason if the owner's consent has expired or allows something else."""
    return status.message.endswith(NOT_ANSWERED)


def read_score_metric(score: str) -> str:
    """The metric's name in a `status.score` such as `accuracy=0.97`, or "" if there is none."""
    return score.rpartition("=")[0]


def read_spent_epsilon(epsilon: str) -> str | None:
    """The first number of a `status.epsilon` such as `1.90 / 3`, with its digits as stored."""
    spent = epsilon.partition(" / ")[0]
    return spent if spent.replace(".", "", 1).isdecimal() else None
