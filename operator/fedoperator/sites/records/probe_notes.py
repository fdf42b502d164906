"""Why a probe has found that a training's first task would not run; see `agent.readiness`.

The note is among the blockers of the request, so that the owner sees it wherever they see those.
"""

from collections.abc import Collection, Sequence
from pathlib import Path

import pydantic

from fedoperator.api.consent_status import Blocker
from fedoperator.protocol.offers import Offer
from fedtrain.common.atomic import replace_file

_FOLDER = "probes"
_BLOCKERS = pydantic.TypeAdapter(list[Blocker])


def read(root: Path, offer: Offer) -> list[Blocker]:
    """The note for a request or its probe. Raises OSError."""
    try:
        return _BLOCKERS.validate_json(_locate(root, offer).read_bytes())
    except FileNotFoundError, pydantic.ValidationError:  # the next probe writes it again
        return []


def write(root: Path, offer: Offer, blockers: Sequence[Blocker]) -> None:
    """Raises OSError."""
    if list(blockers) != read(root, offer):
        (root / _FOLDER).mkdir(exist_ok=True)
        replace_file(_locate(root, offer), _BLOCKERS.dump_json(list(blockers)).decode())


def retain(root: Path, offers: Collection[Offer]) -> None:
    """Delete the notes of all other requests. Raises OSError."""
    for path in set((root / _FOLDER).glob("*")) - {_locate(root, offer) for offer in offers}:
        path.unlink(missing_ok=True)


def _locate(root: Path, offer: Offer) -> Path:
    return root / _FOLDER / f"{offer.task.uid}.{offer.task.participant}.json"
