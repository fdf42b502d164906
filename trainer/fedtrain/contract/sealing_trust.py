"""Decides whom secure aggregation relies on. This verdict is not in `fedoperator.verdicts`, because
`fedtrain keys accept` needs it too, and runs without the operator."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Literal

MIN_UPDATES = 3
"""Smallest value that a roster may have as `minimum`, the number of updates in an opened sum."""

Trusted = Literal["EitherHolder", "OtherHolder", "EveryHolder", "Coordinator"]

_SENTENCES: dict[Trusted, str] = {
    "EitherHolder": "Updates stay secret as long as either key holder is honest.",
    "OtherHolder": "The coordinator hosts the key holder {}, so updates stay secret only as long "
    "as the other one is honest.",
    "EveryHolder": "A dishonest coordinator with the key of any one key holder can read single "
    "updates.",
    "Coordinator": "The coordinator hosts {}, so its administrators could read single updates.",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SealingTrust:
    """Who must be honest so that nobody reads a single update.

    Attributes:
        hosted_holders: The key holders whose keys the coordinator has.
        needed_minimum: The fewest updates in a sum that hide one from the hosted participants, or
            None if the roster is known to require that many.
    """

    trusted: Trusted
    hosted_holders: tuple[str, ...] = ()
    needed_minimum: int | None = None

    @property
    def is_weakened(self) -> bool:
        """Whether the coordinator may be able to read an update without anybody's help."""
        return self.trusted == "Coordinator" or self.needed_minimum is not None

    def explain(self) -> str:
        text = _SENTENCES[self.trusted].format(" and ".join(self.hosted_holders))
        if self.needed_minimum is None or self.trusted == "Coordinator":
            return text
        return (
            f"{text} However, the coordinator can subtract the updates of the participants that it "
            f"hosts, so a roster's minimum below {self.needed_minimum} lets it read a single one."
        )


def judge_sealing(
    holders: Collection[str],
    hosted_holders: Collection[str] = (),
    hosted: int = 0,
    minimum: int | None = None,
) -> SealingTrust:
    """Whom sealed updates rely on.

    Args:
        hosted_holders, hosted: The key holders on the coordinator's machines, and the number of
            all participants there.
        minimum: That of the roster, if it is known.
    """
    known = tuple(sorted(name for name in holders if name in hosted_holders))
    trusted: Trusted = "Coordinator" if known else "EveryHolder"
    if len(holders) == 2 and len(known) < 2:
        trusted = "OtherHolder" if known else "EitherHolder"
    needed = hosted + 2 if (minimum or MIN_UPDATES) < hosted + 2 else None
    return SealingTrust(trusted=trusted, hosted_holders=known, needed_minimum=needed)
