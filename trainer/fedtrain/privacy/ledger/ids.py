"""The random ids that tell two draws of noise with equal numbers from two copies of one draw.

Earlier versions refuse unknown fields, so the ids have a file of their own, in which the nth row of
an attempt belongs to its nth update. Those versions also copy updates without their ids, so an
update without one may be any equal update. A count of people needs no id, because it has its time.
"""

import dataclasses
import secrets
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from fedtrain.privacy.ledger.entries import Attempt, LedgerLine, SharedUpdate

_FIELDS = ("id", "follows", "taken")
"""The fields of an update that are stored in the file of ids."""


def draw_id() -> str:
    return secrets.token_hex(8)


def repeat[Update: (LedgerLine, SharedUpdate)](update: Update, number: int, attempt: int) -> Update:
    """The entry for a whole round `number` of the same training, which has no id yet."""
    return dataclasses.replace(type(update)(**to_released(update)), round=number, attempt=attempt)


def to_released(entry: Any) -> dict[str, Any]:
    """The fields of any entry that earlier versions know."""
    names = (field.name for field in dataclasses.fields(entry))
    return {name: getattr(entry, name) for name in names if name not in _FIELDS}


def list_rows[Update: (LedgerLine, SharedUpdate)](
    updates: Iterable[Update],
) -> list[dict[str, Any]]:
    names = ("uid", "round", "attempt", *_FIELDS)
    return [{name: getattr(one, name) for name in names if hasattr(one, name)} for one in updates]


def attach[Update: (LedgerLine, SharedUpdate)](
    updates: Iterable[Update], rows: Iterable[Mapping[str, Any]]
) -> tuple[Update, ...]:
    """The updates with what `list_rows` has stored. Raises ValueError, TypeError and KeyError."""
    left: dict[Attempt, deque[dict[str, Any]]] = defaultdict(deque)
    for row in rows:
        key = Attempt(uid=row["uid"], round=row["round"], attempt=row["attempt"])
        left[key].append({name: row[name] for name in _FIELDS if name in row})
    return tuple(
        replace(one, **own.popleft()) if (own := left[one.key]) else one for one in updates
    )


def merge[Update: (LedgerLine, SharedUpdate)](
    known: Sequence[Update], found: Iterable[Update]
) -> tuple[Update, ...]:
    """`known`, followed by the other draws in `found`. Only equal updates can be the same draw, so
    no choice of ids gives a lower total than having none."""
    merged: list[Update] = list(known)
    unpaired: dict[Update, list[int]] = defaultdict(list)
    for index, update in enumerate(known):
        unpaired[update].append(index)
    for needs_same_id in (True, False):
        rest = []
        for update in found:
            for index in unpaired[update]:
                twin = known[index]
                if twin.id == update.id or not (needs_same_id or (twin.id and update.id)):
                    unpaired[update].remove(index)
                    merged[index] = _combine(twin, update)
                    break
            else:
                rest.append(update)
        found = rest
    merged.extend(found)
    return tuple(merged)


def _combine[Update: (LedgerLine, SharedUpdate)](known: Update, found: Update) -> Update:
    """One draw from two ledgers. It takes the id, so that it cannot pass for a second draw too."""
    if isinstance(known, LedgerLine) and found.charged > known.charged:
        known = replace(known, taken=found.taken)
    if known.id or not found.id:
        return known
    if isinstance(known, SharedUpdate):
        return replace(found, time=known.time)
    return replace(known, id=found.id)
