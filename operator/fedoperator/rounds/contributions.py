"""Tracks whose updates the global model contains, so that a success names who is missing from it.

The status has to remember this, because `decide` sees only the latest rounds.
"""

from collections.abc import Iterable, Sequence

from fedoperator.api.round import Rounds
from fedoperator.api.status import MAX_CONTRIBUTORS, Contributions, TrainingStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_first

_MAX_NAMES = 3
_SUCCEEDED = "Succeeded"


def track(training: Training, rounds: Rounds) -> Contributions | None:
    """The new status.contributions, or None if nobody has recorded those of earlier rounds."""
    old, spec = training.status.contributions, training.spec
    if old is None and min(rounds) > 1:
        return None
    old = old or Contributions()
    tasks = [task for rnd in rounds.values() for task in rnd.status.participants]
    accepted = {*old.accepted, *(task.name for task in tasks if task.state == "Accepted")}
    missing = {*old.missing, *(task.name for task in tasks if task.is_lost)} - accepted
    return Contributions(accepted=_limit(spec, accepted), missing=_limit(spec, missing))


def _limit(spec: TrainingSpec, names: Iterable[str]) -> list[str]:
    """Sort the names. Removed participants may return, so they stay as long as there is room."""
    current_first = sorted(names, key=lambda name: (name not in spec.by_name, name))
    return sorted(current_first[:MAX_CONTRIBUTORS])


def describe_absent(spec: TrainingSpec, known: Contributions | None) -> str:
    """`without a, and without b, c (never invited)`, or "" if everybody has contributed."""
    if known is None:
        return ""
    absent, invited = sorted(spec.by_name.keys() - known.accepted), set(known.missing)
    parts = [describe_names([name for name in absent if name in invited])]
    if skipped := describe_names([name for name in absent if name not in invited]):
        parts.append(f"{skipped} (never invited)")
    return ", and ".join(filter(None, parts))


def describe_names(absent: Sequence[str]) -> str:
    return f"without {join_first(absent, _MAX_NAMES)}" if absent else ""


def qualify(message: str, absent: str) -> str:
    """Begin the message of a success with who is absent, because conditions and events show it."""
    return f"{_SUCCEEDED} {absent}: {message}" if absent else message


def split_success(status: TrainingStatus) -> tuple[str, str]:
    """Undo `qualify`: `Succeeded without alpha` or just `Succeeded`, and the rest."""
    if not status.message.startswith(f"{_SUCCEEDED} "):
        return _SUCCEEDED, status.message
    outcome, _, rest = status.message.partition(": ")
    return outcome, rest
