"""Refuses a project that would forget a label of the earlier one, or reset somebody's ledger."""

from collections.abc import Collection, Sequence

from fedtrain.contract import normalize_label
from fedtrain.recipes.splitting.discovery import SplitError, UndeclaredError
from fedtrain.recipes.splitting.earlier import EarlierRecords

_MOST_BY_CHANCE = 5
"""How many records two participants may share, with both ID and text, by coincidence."""


def check_labels(lost: Sequence[str], forget: Collection[str]) -> None:
    """Raise UndeclaredError unless `forget` has the labels that have lost all their records."""
    allowed = set(map(normalize_label, forget))
    if labels := [label for label in lost if normalize_label(label) not in allowed]:
        raise UndeclaredError(
            f"--from: no training record has {', '.join(map(repr, labels))} any more, so the model "
            "would forget them; add some records of each, or accept that with --forget",
            [f"--forget={label}" for label in labels],
        )


def check_ids(earlier: EarlierRecords, members: Collection[str], *, are_own: bool) -> None:
    """Raise SplitError if a member may have people whom another one's ledger has charged.

    Even if the members number their own people, a new one may be an old one with another name.
    """
    for member, trainer in earlier.reused:
        if trainer not in members and member not in earlier.participants:
            raise UndeclaredError(
                f"--from: {trainer} no longer takes part, but the new participant {member} has IDs "
                f"on which it has spent its budget; if they are the same people, name it {trainer} "
                "again, and otherwise give them other IDs"
            )
    if earlier.reused and not are_own:
        member, trainer = next(iter(earlier.reused))
        raise UndeclaredError(
            f"--from: {member} has IDs on which {trainer} has spent its budget; add --ids own if "
            "each participant numbers its own people, or --ids shared to leave these records out"
        )
    for (member, trainer), records in earlier.moved.items():
        if len(records) > _MOST_BY_CHANCE:
            raise SplitError(
                f"--from: {member} has {len(records):,} records, with the same IDs, on which "
                f"{trainer} has spent its budget; if the files were swapped, swap them back, and "
                f"otherwise remove these people from {member}"
            )
