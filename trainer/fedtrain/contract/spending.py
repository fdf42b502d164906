"""Who has spent privacy budget on a model, so that a participant notices a ledger that lacks it.

A manifest says so for its own training. A model that continues others through spec.model.from has
the same facts about them in schema.json, which every release copies from round to round.
"""

import contextlib
import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from fedtrain.contract.history import TrainingRecord, parse_budget
from fedtrain.contract.paths import MANIFEST_FILE

_SCHEMA_KEY = "spending_v1"
_MISSING = (FileNotFoundError, NotADirectoryError)
_WORD = re.compile(r"[0-9a-zA-Z][-.0-9a-zA-Z]{0,252}")


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivateTraining:
    """A training with a privacy budget.

    Attributes:
        accepted: The round and attempt of each participant's last accepted update.
        is_inferred: Whether only its name and budget are known, because its model has no record of
            its spending. It has a made-up uid, and a later training's participants.
    """

    name: str
    uid: str
    epsilon: float
    delta: float
    shares_noise: bool
    accepted: Mapping[str, Sequence[int]]
    is_inferred: bool = False

    def check(self) -> None:
        """Raises ValueError or TypeError unless the values are safe in a command for the owner."""
        numbers = [n for number, attempt in self.accepted.values() for n in (number, attempt)]
        if not (_WORD.fullmatch(self.name) and _WORD.fullmatch(self.uid)):
            raise ValueError("a training has an invalid name or UID")
        if not (0 < self.epsilon <= sys.float_info.max and 0 < self.delta < 1):
            raise ValueError("epsilon must be above 0, and delta between 0 and 1")
        if any(type(number) is not int for number in numbers):
            raise ValueError("a round or an attempt is not an integer")


def read_spending(schema_text: str) -> list[PrivateTraining]:
    """The private trainings that a model continues, oldest first. Raises ValueError."""
    if _SCHEMA_KEY not in schema_text:  # saves parsing a large file
        return []
    try:
        found = [PrivateTraining(**one) for one in json.loads(schema_text).get(_SCHEMA_KEY, ())]
        for training in found:
            training.check()
    except (ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError("the model's list of earlier trainings is damaged") from error
    return found


def find_last_model(global_folder: Path) -> Path | None:
    """The folder of the newest model in a training's folder `global`. Raises OSError."""
    for round_folder in _list_newest_first(global_folder):
        for attempt in _list_newest_first(round_folder):
            with contextlib.suppress(*_MISSING):
                (attempt / MANIFEST_FILE).stat()
                return attempt
    return None


def _list_newest_first(folder: Path) -> list[Path]:
    """Unlike a glob, it does not take a folder that cannot be listed for an empty one."""
    try:
        numbered = [path for path in folder.iterdir() if path.name.isdecimal()]
    except _MISSING:
        return []
    return sorted(numbered, key=lambda path: int(path.name), reverse=True)


def read_accepted(model: Path) -> Mapping[str, Sequence[int]]:
    """Each participant's last accepted update in the training of the global model in this folder.

    Later rounds count too, because a rollback does not take back what they have spent. Raises
    OSError and ValueError.
    """
    last = find_last_model(model.parent.parent) or model
    return dict(json.loads((last / MANIFEST_FILE).read_bytes()).get("last_accepted", {}))


def list_spending(
    schema_text: str,
    history: Sequence[TrainingRecord],
    uid: str,
    accepted: Mapping[str, Sequence[int]],
) -> list[PrivateTraining]:
    """The private trainings of a final model, with its own training `uid`, which ends `history`.
    Raises ValueError."""
    found = read_spending(schema_text)
    for record in history[-1:] if _SCHEMA_KEY in schema_text else history:
        budget = parse_budget(record.privacy)
        if budget and accepted and record.name and _WORD.fullmatch(record.name):
            epsilon, delta, shares_noise = budget
            is_own = record is history[-1]
            training = PrivateTraining(
                name=record.name,
                uid=uid if is_own else record.digest[-32:],
                epsilon=epsilon,
                delta=delta,
                shares_noise=shares_noise,
                accepted=accepted,
                is_inferred=not is_own,
            )
            found.append(training)
    return found


def add_spending(schema_text: str, trainings: Iterable[PrivateTraining]) -> str:
    entries = [asdict(training) for training in trainings]
    return json.dumps({**json.loads(schema_text), _SCHEMA_KEY: entries}, indent=1) + "\n"
