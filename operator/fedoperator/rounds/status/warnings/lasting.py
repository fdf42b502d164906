"""A lasting warning, and how a view says each one only once."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from fedoperator.rounds.plan import Event

_MAX_SIMILAR = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class LastingWarning(Event):
    """A warning that is new if its reason has not been given for one of its `subjects`, such as
    participants. The message may differ anyway, for example in the number of its round."""

    subjects: frozenset[str]
    warning: bool = True


def build_warning(reason: str, message: str, subjects: Iterable[str] = ()) -> LastingWarning:
    """Without `subjects`, only a warning with the same message counts as a repetition."""
    return LastingWarning(reason=reason, message=message, subjects=frozenset(subjects or [message]))


def limit_similar(warnings: Iterable[LastingWarning]) -> list[LastingWarning]:
    """The first few with each reason."""
    counts = Counter[str]()
    kept = []
    for warning in warnings:
        counts[warning.reason] += 1
        if counts[warning.reason] <= _MAX_SIMILAR:
            kept.append(warning)
    return kept


class Given:
    """The warnings that a view has given."""

    def __init__(self) -> None:
        self._subjects: dict[str, set[str]] = defaultdict(set)

    def add_new(self, warnings: Iterable[LastingWarning]) -> list[LastingWarning]:
        """Note the warnings, and return those that say something new."""
        new = []
        for warning in warnings:
            known = self._subjects[warning.reason]
            if not warning.subjects <= known:
                known |= warning.subjects
                new.append(warning)
        return new
