"""Keeps the agent's own record of the sets of updates that the site's key holders have opened.

Two openings of one round would reveal the difference of the two sums. A key holder refuses that by
a record on its scratch volume, but that is empty again if the owner names another claim, or wipes
or restores the old one. So the agent also lets only one set of each round leave the site.
"""

from pathlib import Path

from fedoperator.common.files import sync_directory, write_atomic
from fedoperator.rounds.observed import Problem
from fedtrain.contract import ParticipantTask, Receipt, Role

FOLDER = "opened"
SET_CHANGED = "SetChanged"


def record_opening(root: Path, task: ParticipantTask, receipt: str) -> Problem | None:
    """Record the set of an opening that is about to leave, or return why it must not.

    Raises OSError, and ValueError for an invalid receipt.
    """
    if task.role is not Role.OPEN:
        return None
    digest = str(Receipt.from_json(receipt).base)
    path = root / FOLDER / f"{task.uid}-{task.round}"
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        sync_directory(root)
        write_atomic(path, digest, durable=True)
    elif path.read_text() != digest:
        message = (
            "the site has already opened a different set in this round, which the key holder's "
            "scratch no longer shows; nothing was sent"
        )
        return Problem(reason=SET_CHANGED, message=message)
    return None
