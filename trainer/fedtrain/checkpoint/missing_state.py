"""Decides what happens if the scratch volume lacks the state of the last accepted round.

That is a loss if the participant keeps a state, as after the coordinator or the volume was restored
from a backup, and then only its owner can choose how to continue. It is no loss for a participant
without state. An empty volume does not show which it is, so the script's use of `rnd.state` does.
"""

import json
import os
import re
import shutil
from pathlib import Path
from typing import NoReturn

from fedtrain.checkpoint.user_state import ALWAYS, STATE_FILE, TENSORS_FILE, State
from fedtrain.common import file_status
from fedtrain.contract import HUB_ENV, SCRATCH_EPHEMERAL_ENV, TRIAL_ENV
from fedtrain.errors import DataError
from fedtrain.files.publication import Publication, refresh_path
from fedtrain.files.tensorfile import TensorFile, read_text
from fedtrain.log import log

CHOICE_ENV = "MISSING_STATE"
"""The owner's choice, ROUND:newest or ROUND:none. The round keeps it from deciding a later loss."""

RESIDUAL_FILE = "residual.safetensors"
_ATTEMPT = re.compile(r"(\d+)-(\d+)")

Attempt = tuple[int, int]


def recover(folder: Path, accepted: Attempt, *, is_required: bool) -> None:
    """Put the state that the owner has chosen in place of a lost one, if one was lost.

    Args:
        folder: The participant's folder `state/`, which has no state of the attempt `accepted`.
        is_required: Whether the training keeps layers or a model at the participant.

    Raises:
        DataError: StateMissing, until the owner has chosen.
        OSError, ValueError: A state cannot be read or written.
    """
    saved = _list_states(folder)
    if not (is_required or _shows_loss(saved, accepted)):
        return
    target, number = folder / "{}-{}".format(*accepted), accepted[0]
    choice = os.environ.get(CHOICE_ENV)
    if choice == f"{number}:none":
        write_empty(target)
        log(f"the state of round {number} is missing; starting without one, as {CHOICE_ENV} says")
    elif choice == f"{number}:newest" and saved:
        _copy(saved[max(saved)], target)
        used = f"using that of round {max(saved)[0]}"
        log(f"the state of round {number} is missing; {used}, as {CHOICE_ENV} says")
    else:
        remedy = f"{CHOICE_ENV}={number}:none to start without a state"
        if saved:
            newest = f"to continue with the state of round {max(saved)[0]}"
            remedy = f"{CHOICE_ENV}={number}:newest {newest}, or {remedy}"
        problem = (
            f"the scratch volume lacks the state (own layers, rnd.state) of round {number}, this "
            f"participant's last accepted round{'' if saved else ', and has no other state'}"
        )
        how = f"restore {target}, or set the participant's environment variable {remedy}"
        raise DataError("StateMissing", f"{problem}; {how}")


class LostState(State):
    """The state of a participant whose scratch is empty, although it has had an accepted round.

    A script without state never notices it. Any other gets DataError (StateMissing), even
    for `if rnd.state`, so fedtrain itself looks at `data`.
    """

    def __init__(self, message: str) -> None:
        super().__init__()
        self._message = message

    def _refuse(self, *_: object) -> NoReturn:
        raise DataError("StateMissing", self._message)

    __getitem__ = __setitem__ = __contains__ = __iter__ = __len__ = _refuse


def build_lost_state(folder: Path, accepted: Attempt, participant: str) -> LostState | None:
    """The state that `recover` has left missing, or None if the round may begin with an empty one.

    It may if the owner has chosen so, or if other states in `folder` show that nothing was lost.
    """
    choice = f"{accepted[0]}:none"
    if _list_states(folder) or os.environ.get(CHOICE_ENV) == choice:
        return None
    problem = f"the rnd.state of round {accepted[0]}"
    if os.environ.get(SCRATCH_EPHEMERAL_ENV):
        problem += f" was lost with its pod; {_advise_claim(participant)}, and"
    else:
        problem += " is not on the scratch volume; restore that, or"
    variable = f"set the participant's environment variable {CHOICE_ENV}={choice}"
    return LostState(f"{problem} {variable} to continue without the state")


def check_lasting(what: str, participant: str) -> None:
    """Raise DataError (NoScratch) if the scratch ends with this task, and `what` with it."""
    ends_with_task = os.environ.get(SCRATCH_EPHEMERAL_ENV) and not os.environ.get(HUB_ENV)
    if ends_with_task and not os.environ.get(TRIAL_ENV):
        message = f"{what} would be lost with the pod after each round"
        raise DataError("NoScratch", f"{message}; {_advise_claim(participant)}")


def _advise_claim(participant: str) -> str:
    line = f"scratch: {{claimName: {participant}-scratch}}"
    return f"add `{line}` to the participant (at a site: `fedtrain consent --scratch`)"


def write_empty(target: Path) -> None:
    """Record that an attempt has no state. Raises OSError."""
    _remove_leftovers(target)
    with Publication(target, STATE_FILE, f"{target.name}-") as new:
        new.commit(State().write(new.path))


def _list_states(folder: Path) -> dict[Attempt, Path]:
    saved = file_status.list_folders_with(folder, STATE_FILE)
    names = ((_ATTEMPT.fullmatch(path.name), path) for path in saved)
    return {(int(name[1]), int(name[2])): path for name, path in names if name is not None}


def _shows_loss(saved: dict[Attempt, Path], accepted: Attempt) -> bool:
    """Whether other states show that the participant keeps one, and that it was saved.

    An empty state may have no folder on the volume. But a save removes the unaccepted states
    of earlier rounds, so states of two later rounds prove that the coordinator has gone back.
    """
    has_gone_back = len({number for number, _ in saved if number > accepted[0]}) > 1
    for path in saved.values():
        document = json.loads(read_text(path / STATE_FILE))
        if not isinstance(document, dict):
            raise ValueError(f"{path / STATE_FILE} is damaged")
        if (has_gone_back or document.get(ALWAYS)) and (document.get("json") or _has_tensors(path)):
            return True
    return False


def _has_tensors(path: Path) -> bool:
    """Whether a state has tensors, apart from error feedback, whose loss does no harm."""
    others = {file.name for file in path.glob("*.safetensors")} - {TENSORS_FILE, RESIDUAL_FILE}
    with TensorFile.open(path / TENSORS_FILE) as file:
        return bool(others or file.tensors)


def _copy(source: Path, target: Path) -> None:
    _remove_leftovers(target)
    with Publication(target, STATE_FILE, f"{target.name}-") as new:
        for file in source.glob("*.safetensors"):
            if file.name != RESIDUAL_FILE:
                with open(file, "rb") as old, open(new.path / file.name, "xb") as copy:
                    shutil.copyfileobj(old, copy)
                    copy.flush()
                    os.fsync(copy.fileno())
        new.commit(read_text(source / STATE_FILE))


def _remove_leftovers(target: Path) -> None:
    """Remove the rest of a pruned state, but not a state that another task has just put there."""
    refresh_path(target / STATE_FILE)
    if not file_status.exists(target / STATE_FILE):
        shutil.rmtree(target, ignore_errors=True)
