"""A participant's memory between rounds: `rnd.state`, error feedback and other kept tensors.

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/state/<round>-<attempt>/ holds
        state.json, state.safetensors, residual.safetensors, control.safetensors,
        layers.safetensors and personal.safetensors.

`rnd.submit` saves the folder <round>-<attempt>, in one rename, before the update is published. A
round begins with the folder of this participant's last accepted (round, attempt), which the global
model's manifest names. So the saved state always matches the global model with which the round
begins. If an update was lost, refused or late, nobody reads the update's folder, and the next round
removes that folder.

residual.safetensors is error feedback: the part of the update that the codec left out, which is
added to the next update. Seide and others (2014, "1-bit stochastic gradient descent") and
Karimireddy and others (2019, "Error feedback fixes SignSGD") describe error feedback. `Saving`
writes error feedback to this file in tiles, like the tensors of the model. control.safetensors is
SCAFFOLD's control variate, see `fedtrain.participant.scaffold`. layers.safetensors and
personal.safetensors hold tensors that are never exchanged, see `fedtrain.participant.own_layers`.
"""

import atexit
import contextlib
import json
import os
import re
import shutil
import tempfile
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, Self

import numpy as np

from fedtrain.contract import ALONE_LABEL, SCRATCH_ENV, ParticipantTask, training_folder
from fedtrain.errors import TryAgain, is_disk_full
from fedtrain.files import publication
from fedtrain.files.layout import Array, plan
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import TensorFile
from fedtrain.log import say
from fedtrain.ranks.collective import Ranks, SingleRank
from fedtrain.ranks.sharedfile import SharedPublication, SharedWriter
from fedtrain.scratch.state import STATE_FILE, State, read_state

RESIDUAL_FILE = "residual.safetensors"
METRICS_FILE = "metrics.json"
_OF_A_ROUND = re.compile(r"(?:\.tmp-)?(\d+)-(\d+)(?:-[0-9a-f]{32})?")
_of_this_process: Path | None = None
_said: set[str] = set()


class SavedTensors(Protocol):
    """Tensors that are saved and restored together with `rnd.state`."""

    def write(self, folder: Path) -> None:
        """Write the tensors to a file in `folder`.

        Raises OSError or ValueError if writing fails.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """The folder with one participant's saved states.

    accepted: (round, attempt) of the participant's last update in the global model, or None.
    lasting: whether the folder outlives this process.
    """

    folder: Path
    task: ParticipantTask
    accepted: tuple[int, int] | None
    lasting: bool

    @classmethod
    def of(cls, task: ParticipantTask, accepted: tuple[int, int] | None) -> Self:
        """A participant's saved states, on its scratch volume or else in a temporary folder."""
        return cls(folder=home(task) / "state", task=task, accepted=accepted, lasting=lasting())

    @property
    def _given_back(self) -> Path | None:
        """The folder of the last accepted attempt, if that attempt saved anything."""
        if self.accepted is None:
            return None
        folder = self.folder / "{}-{}".format(*self.accepted)
        return folder if (folder / STATE_FILE).exists() else None

    def state(self) -> State:
        """The `rnd.state` that this round begins with. Raises TryAgain for an unreadable state."""
        with _told("StateUnreadable"):
            return State(read_state(self._given_back) if self._given_back else None)

    def residual(self) -> TensorFile | None:
        """Open the part that the codec left out of the last accepted update, if it was saved.

        Raises TryAgain (StateUnreadable) if the file cannot be opened.
        """
        return self.tensors(RESIDUAL_FILE)

    def tensors(self, file: str) -> TensorFile | None:
        """Open a file of the last accepted attempt, or return None if the attempt did not save it.

        Raises TryAgain (StateUnreadable) if the file cannot be opened.
        """
        with _told("StateUnreadable"):
            if self._given_back is None or not (self._given_back / file).exists():
                return None
            return TensorFile.open(self._given_back / file)

    def read(self, file: TensorFile, name: str, start: int, stop: int) -> Array:
        """Elements [start, stop) of a tensor in `file`. Raises TryAgain if `file` is unreadable."""
        with _told("StateUnreadable"):
            return file.read(name, start, stop)

    def publish(
        self, models: Sequence[SavedTensors], metrics: Mapping[str, Mapping[str, float]]
    ) -> None:
        """Save the participant's own models on its scratch volume, and remove older models.

            $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/personal/<round>-<attempt>/

        Raises TryAgain (StateNotSaved).
        """
        folder = self.folder.parent / "personal" / f"{self.task.round}-{self.task.attempt}"
        if not self.lasting:
            _say_once(f"{SCRATCH_ENV} is not set: the personal model is kept for this process only")
        with _told("StateNotSaved"):
            if folder.exists():
                # The process that saved this folder died before it published its receipt.
                shutil.rmtree(folder)
            with publication.Publication(folder, METRICS_FILE) as new:
                for model in models:
                    model.write(new.path)
                new.commit(json.dumps(metrics, indent=1, sort_keys=True) + "\n")
            for other in list(folder.parent.iterdir()):
                if other != folder:
                    shutil.rmtree(other, ignore_errors=True)

    def prune(self) -> None:
        """Remove the states of earlier rounds, except the last accepted state.

        Nobody reads the removed states again, because this round's global model already decides
        which earlier updates were accepted.
        """
        if not self.folder.is_dir():
            return
        for entry in list(self.folder.iterdir()):
            named = _OF_A_ROUND.fullmatch(entry.name)
            if named is None or int(named[1]) >= self.task.round:
                continue
            if self.accepted != (int(named[1]), int(named[2])) or entry.name.startswith(".tmp-"):
                shutil.rmtree(entry, ignore_errors=True)


class Saving:
    """Saves one attempt's state; a context manager.

    Call `leave` with the values that the codec left out of the update, then call `commit`.
    """

    def __init__(
        self, memory: Memory, schema: Schema, *, feedback: bool, ranks: Ranks | None = None
    ) -> None:
        task = memory.task
        self._ranks = ranks or SingleRank()
        if feedback and not memory.lasting and self._ranks.rank == 0:
            _say_once(
                f"{SCRATCH_ENV} is not set: values that the codec leaves out of this update are "
                "lost; give this participant a scratch volume"
            )
        self.feedback = feedback and memory.lasting
        self._memory = memory
        self._schema = schema
        self._target = memory.folder / f"{task.round}-{task.attempt}"
        self._label = f"{task.round}-{task.attempt}-"
        self._new = SharedPublication(self._ranks, self._target, STATE_FILE, self._label)
        self._opened = ExitStack()
        self._before: TensorFile | None = None
        self._after: SharedWriter | None = None

    def __enter__(self) -> Self:
        if self.feedback:
            parameters = [spec for spec in self._schema.tensors if spec.kind == "parameter"]
            infos = plan((spec.name, "F32", spec.shape) for spec in parameters)
            with ExitStack() as opened, _told("StateNotSaved"):
                self._before = self._memory.residual()
                if self._before is not None:
                    opened.enter_context(self._before)
                self._on_one_volume()
                path = opened.enter_context(self._new).path / RESIDUAL_FILE
                residual = SharedWriter(self._ranks, path, infos, algorithm=None)
                self._after = opened.enter_context(residual)
                self._opened = opened.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self._opened.__exit__(*exception)  # type: ignore[arg-type]

    def with_residual(self, name: str, start: int, values: Array) -> Array:
        """Add to `values` what the codec left out of the last accepted update (the residual)."""
        if self._before is None:
            return values
        with _told("StateUnreadable"):
            if name not in self._before.tensors:
                raise ValueError(f"{RESIDUAL_FILE} has no {name!r}")
            residual = self._before.read(name, start, start + values.size)
            if residual.dtype != np.float32 or not np.isfinite(residual).all():
                raise ValueError(f"{RESIDUAL_FILE} holds damaged values for {name!r}")
            return np.add(values, residual)

    def leave(self, name: str, start: int, residual: Array) -> None:
        """Save what the codec leaves out of a part of this update, for the next update."""
        assert self._after is not None
        with _told("StateNotSaved"):
            self._after.write(name, start, residual)

    def commit(self, state: State, kept: Sequence[SavedTensors] = ()) -> None:
        """Save the attempt's state under (round, attempt), and remove the states of earlier rounds.

        An existing folder of the same attempt comes from a process that died before it published
        its update. `commit` replaces that folder, because the state must belong to the update
        published next.
        """
        with _told("StateNotSaved"):
            first = self._ranks.rank == 0
            if first and self._target.exists():
                shutil.rmtree(self._target)
            if first and (state or kept) and not self._memory.lasting:
                what = "rnd.state is" if state else "the participant's own tensors are"
                _say_once(f"{SCRATCH_ENV} is not set: {what} kept for this process only")
            if self._after is not None:
                self._after.close()
                self._new.commit(_written(self._new.path, state, kept) if first else "")
            elif first and (state or kept):
                with publication.Publication(self._target, STATE_FILE, self._label) as new:
                    new.commit(_written(new.path, state, kept))
            if first:
                self._memory.prune()

    def _on_one_volume(self) -> None:
        """Raises TryAgain if only some ranks find the last accepted residual on their volume."""
        found = self._ranks.gather(self._before is not None)
        if len(set(found)) > 1:
            sentence = f"the state on {SCRATCH_ENV} is missing on rank {found.index(False)}"
            raise TryAgain("StateUnreadable", f"{sentence}; give all nodes one ReadWriteMany claim")


def _written(folder: Path, state: State, kept: Sequence[SavedTensors]) -> str:
    """Write all files of the state to `folder`, and return the text for state.json."""
    for one in kept:
        one.write(folder)
    return state.write(folder)


def home(task: ParticipantTask) -> Path:
    """The participant's folder on its scratch volume; without a volume, a temporary folder.

    The baseline Alone has a subfolder, so it neither sees nor changes the federation's files.
    """
    root = Path(os.environ[SCRATCH_ENV]) if lasting() else _root_of_this_process()
    folder = root / training_folder(task.training, task.uid) / task.participant
    output = Path(task.output)
    is_alone = output.name.startswith(ALONE_LABEL)
    return folder / f"{ALONE_LABEL}{output.parent.name}" if is_alone else folder


def cache(task: ParticipantTask | None) -> Path:
    """The folder `rnd.scratch`, created if needed. task: the task, or None outside a federation."""
    folder = (home(task) if task is not None else _root_of_this_process()) / "scratch"
    with _told("ScratchNotWritable"):
        publication.make_folder(folder)
    return folder


def append(task: ParticipantTask, name: str, text: str) -> Path:
    """Append text to a file in the participant's folder, and return the file. Raises TryAgain."""
    file = home(task) / name
    with _told("ScratchNotWritable"):
        publication.make_folder(file.parent)
        with open(file, "a", encoding="utf-8") as opened:
            opened.write(text)
    return file


def lasting() -> bool:
    """Whether the participant has a scratch volume, whose files outlive this process."""
    return bool(os.environ.get(SCRATCH_ENV))


def _root_of_this_process() -> Path:
    global _of_this_process
    if _of_this_process is None:  # choose a name only: the first save creates the folder
        _of_this_process = Path(tempfile.gettempdir()) / f"fedtrain-{uuid.uuid4().hex}"
        atexit.register(shutil.rmtree, _of_this_process, ignore_errors=True)
    return _of_this_process


def _say_once(line: str) -> None:
    if line not in _said:
        _said.add(line)
        say(line)


@contextlib.contextmanager
def _told(reason: str) -> Iterator[None]:
    """Turn errors of the scratch volume into TryAgain, not into ExchangeError."""
    try:
        yield
    except (OSError, ValueError) as error:
        full = isinstance(error, OSError) and is_disk_full(error)
        word = "ScratchFull" if full else reason
        raise TryAgain(word, f"the state on {SCRATCH_ENV}: {error}") from error
