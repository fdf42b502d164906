"""The tensors that stay with a participant: layers that are not exchanged, and a personal model.

    layers.safetensors holds tensors that `spec.exchange` leaves out (`fedtrain.models.partial`).
    personal.safetensors holds the personal model v_k of Ditto (`fedtrain.participant.ditto`).

`fedtrain.scratch.memory` saves layers.safetensors and personal.safetensors beside `rnd.state`. A
round begins with the saved tensors of the participant's last *accepted* attempt. `KeptTensors`
saves and restores tensors in tiles, in the model's own dtype. Rank 0 reads the saved tensors and
sends them to the other ranks.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, TypeVar

from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.files import codecs
from fedtrain.files.layout import Array, numpy_dtype, plan
from fedtrain.files.tensorfile import TensorFile, TensorWriter
from fedtrain.models import partial
from fedtrain.models.adapters import unscaled
from fedtrain.models.weights import Weights, tile_starts
from fedtrain.participant.ditto import Personal
from fedtrain.scratch.memory import Memory

LAYERS_FILE = "layers.safetensors"
PERSONAL_FILE = "personal.safetensors"
MODEL_FILE = "model.safetensors"

T = TypeVar("T")


class OnFirstRank(Protocol):
    """The type of `Session.together`: run `act` on rank 0, and return its result on all ranks."""

    def __call__(self, act: Callable[[], T], /) -> T: ...


class KeptTensors:
    """Tensors of a model that a participant saves in one file on its scratch volume."""

    def __init__(self, weights: Weights, names: Sequence[str], file: str) -> None:
        self.file = file
        self._weights = unscaled(weights)
        self._names = tuple(names)
        self._shapes = {spec.name: spec.shape for spec in weights.schema.tensors}
        self._built: dict[str, tuple[str, list[tuple[int, Array]]]] | None = None

    def write(self, folder: Path) -> None:
        own = {name: self._weights.own(name) for name in self._names}
        infos = plan((name, dtype, self._shapes[name]) for name, (dtype, _) in own.items())
        marks = {"format": "pt"}
        with TensorWriter(folder / self.file, infos, marks, algorithm=None) as file:
            for name, (dtype, tiles) in own.items():
                for start, tile in tiles:
                    file.write(name, start, tile.astype(numpy_dtype(dtype), copy=False))

    def restore(self, memory: Memory, together: OnFirstRank) -> bool:
        """Restore the tensors that the last accepted attempt saved; return False if it saved none.

        Raises TryAgain (StateUnreadable), and ContractError (SchemaMismatch) if the saved tensors
        belong to another model.
        """
        opened: list[TensorFile] = []

        def found() -> dict[str, tuple[str, tuple[int, ...]]] | None:
            file = memory.tensors(self.file)
            if file is None:
                return None
            opened.append(file)
            # Ignore the buffers in `left_out`, which versions of fedtrain up to commit fbe87c5
            # saved, too.
            return {
                name: (info.dtype, info.shape)
                for name, info in file.tensors.items()
                if name not in self._weights.left_out
            }

        def read(name: str, start: int, stop: int) -> Array:
            return together(lambda: memory.read(opened[0], name, start, stop))

        try:
            there = together(found)
            if there is None:
                return False
            shapes = {name: shape for name, (_, shape) in there.items()}
            if shapes != {name: self._shapes[name] for name in self._names}:
                sentence = f"{self.file} belongs to another model; build the same model each time"
                raise ContractError("SchemaMismatch", sentence)
            for name, (dtype, _) in there.items():
                self._weights.fill(name, self._tiles(name, dtype, read))
            return True
        finally:
            for file in opened:
                file.close()

    def as_built(self) -> None:
        """Restore the values that the script gave the tensors, as long as no update was accepted.

        The first call remembers the script's values: later rounds of this process may change the
        tensors, and the updates of those rounds may be lost.
        """
        if self._built is None:
            own = ((name, *self._weights.own(name)) for name in self._names)
            self._built = {
                name: (dtype, [(start, tile.copy()) for start, tile in tiles])
                for name, dtype, tiles in own
            }
            return
        for name, (dtype, built) in self._built.items():
            self._weights.fill(name, ((start, _wide(tile, dtype)) for start, tile in built))

    def _tiles(
        self, name: str, dtype: str, read: Callable[[str, int, int], Array]
    ) -> Iterator[tuple[int, Array]]:
        for start, stop in tile_starts(math.prod(self._shapes[name])):
            yield start, _wide(read(name, start, stop), dtype)


def _wide(tile: Array, dtype: str) -> Array:
    return codecs.widened(tile) if dtype == "BF16" else tile


@dataclass(slots=True, kw_only=True)
class Home:
    """A script's model, split into exchanged tensors and tensors that stay with the participant.

    A process uses the same `Home` object for all its rounds. whole: all tensors of the script's
    model. weights: the tensors that participants exchange. layers: the tensors that are not
    exchanged, or None. personal: the script's personal model, or None.
    """

    whole: Weights
    weights: Weights = field(init=False)
    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    personal: Personal | None = None
    layers: KeptTensors | None = field(init=False, default=None)
    _twin: KeptTensors | None = field(init=False, default=None)

    def __post_init__(self) -> None:
        self.weights, names = partial.parted(self.whole, self.include, self.exclude)
        if self.whole.sharded and (names or self.personal is not None):
            sentence = "own layers and personal models do not work with a sharded model yet"
            raise ContractError("ModelUnsupported", f"rounds(model): {sentence}; use DDP")
        if names:
            self.layers = KeptTensors(self.whole, names, LAYERS_FILE)
        if self.personal is not None:
            self.personal.check(self.weights.schema)
            twin = self.personal.weights
            everything = [spec.name for spec in twin.schema.tensors]
            self._twin = KeptTensors(twin, everything, PERSONAL_FILE)

    @property
    def kept(self) -> tuple[KeptTensors, ...]:
        """The tensors that `rnd.submit` saves on the scratch volume."""
        return tuple(one for one in (self.layers, self._twin) if one is not None)

    def begin(self, memory: Memory, together: OnFirstRank) -> None:
        """Restore the participant's own tensors; call `begin` after the global model is loaded."""
        if self.layers is not None and not self.layers.restore(memory, together):
            self.layers.as_built()
        if self._twin is not None and not self._twin.restore(memory, together):
            assert self.personal is not None, "_twin is set only with a personal model"
            self.personal.begin_as(self.whole)

    def pull(self, task: ParticipantTask) -> None:
        """Pull the personal model towards the loaded global model, in each step until `end`."""
        if self.personal is not None:
            self.personal.pull(self.weights, task.pull or 0.0)
        elif task.pull is not None:
            raise ContractError(
                "NoPersonalModel",
                "spec.personalization.ditto needs a personal model; pass rounds(..., "
                "personal=a second model, personal_optimizer=its optimizer)",
            )

    def end(self) -> None:
        """Remove the round's hooks from the personal model's optimizer."""
        if self.personal is not None:
            self.personal.end()

    def publish(self, memory: Memory, metrics: Mapping[str, Mapping[str, float]]) -> None:
        """Save the fine-tuned models on the participant's scratch volume, and remove older models.

        Raises TryAgain (StateNotSaved).
        """
        names = [spec.name for spec in self.whole.schema.tensors]
        models = [KeptTensors(self.whole, names, MODEL_FILE)]
        memory.publish([*models, self._twin] if self._twin is not None else models, metrics)
