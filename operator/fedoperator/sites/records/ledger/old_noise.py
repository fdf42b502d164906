"""Whether a site sends updates whose noise came from a version before 0.3.0, and is predictable."""

import shlex

from fedoperator.common.files import write_atomic
from fedoperator.rounds.observed import Problem
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger

ACCEPT, REFUSE = "accept", "refuse"
PREDICTABLE_NOISE = "PredictableNoise"
_FILE = "old-noise"


def is_refused(location: Location, known: Ledger) -> bool:
    """The owner's choice, or else whether the ledger has a limit. Raises OSError."""
    try:
        return (location.whole.folder / ledger.FOLDER / _FILE).read_bytes().strip() != b"accept"
    except FileNotFoundError:
        return bool(known.owner_limits)


def choose(location: Location, choice: str) -> None:
    """Store ACCEPT or REFUSE for a whole ledger. Raises OSError."""
    path = location.whole.folder / ledger.FOLDER / _FILE
    write_atomic(path, f"{choice}\n", durable=True, concurrent=True)


def explain_refusal(location: Location) -> Problem:
    folder = shlex.quote(str(location.whole.old_folder))
    message = (
        "the update was not sent, because its noise came from a fedtrain before 0.3.0 and can be "
        "removed; ask the coordinator to upgrade the training's image, or accept the risk with "
        f"`fedtrain privacy old-noise {ACCEPT} --folder {folder}`"
    )
    return Problem(reason=PREDICTABLE_NOISE, message=message)
