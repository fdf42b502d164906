"""The tensors that stay with a participant: layers that are not exchanged, and a personal model.

They are saved beside `rnd.state`, in layers.safetensors (what `spec.exchange` leaves out) and
personal.safetensors (Ditto's personal model), in the model's own dtype. A round starts from those
of the last *accepted* attempt, which rank 0 reads in tiles and broadcasts.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from fedtrain.checkpoint.round_state import RoundState, SavedTensors
from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.files import codecs
from fedtrain.files.layout import Array, numpy_dtype, plan
from fedtrain.files.tensorfile import TensorFile, TensorWriter
from fedtrain.models.adapters import unscaled
from fedtrain.models.exchange_filter import split_weights
from fedtrain.models.weights import Weights, tile_ranges
from fedtrain.participant.ditto import PersonalModel

LAYERS_FILE = "layers.safetensors"
PERSONAL_FILE = "personal.safetensors"
MODEL_FILE = "model.safetensors"


class OnRankZero(Protocol):
    """The type of `SyncedRanks.on_rank_zero`."""

    def __call__[T](self, act: Callable[[], T], /) -> T: ...


class LocalTensors:
    """The tensors `names` of a model (None for all), saved in one file on the scratch volume."""

    def __init__(self, weights: Weights, names: Sequence[str] | None, file: str) -> None:
        self.file = file
        self._weights = unscaled(weights)
        self._shapes = {spec.name: spec.shape for spec in weights.schema.tensors}
        self._names = tuple(self._shapes if names is None else names)
        self._initial: dict[str, list[tuple[int, Array]]] | None = None

    @property
    def size(self) -> int:
        """The bytes that `write` saves."""
        names = set(self._names)
        return sum(info.nbytes for info in self._weights.schema.layout() if info.name in names)

    def write(self, folder: Path) -> None:
        own = {name: self._weights.raw_values(name) for name in self._names}
        infos = plan((name, dtype, self._shapes[name]) for name, (dtype, _) in own.items())
        metadata = {"format": "pt"}
        with TensorWriter(folder / self.file, infos, metadata, algorithm=None) as file:
            for name, (dtype, tiles) in own.items():
                for start, tile in tiles:
                    file.write(name, start, tile.astype(numpy_dtype(dtype), copy=False))

    def restore(self, round_state: RoundState, on_rank_zero: OnRankZero) -> bool:
        """Restore the tensors that the last accepted attempt saved; return False if it saved none.

        Raises TryAgain (StateUnreadable), and ContractError (SchemaMismatch) if the saved tensors
        belong to another model.
        """
        opened: list[TensorFile] = []

        def found() -> dict[str, tuple[int, ...]] | None:
            file = round_state.open_tensors(self.file)
            if file is None:
                return None
            opened.append(file)
            # Ignore the buffers in `skipped_buffers`, which a stored file may have too.
            return {
                name: info.shape
                for name, info in file.tensors.items()
                if name not in self._weights.skipped_buffers
            }

        def read(name: str, start: int, stop: int) -> Array:
            tile = on_rank_zero(lambda: round_state.read(opened[0], name, start, stop))
            return codecs.to_fp32(tile)

        try:
            saved = on_rank_zero(found)
            if saved is None:
                return False
            if saved != {name: self._shapes[name] for name in self._names}:
                message = f"{self.file} is from a different model; build the same model each time"
                raise ContractError("SchemaMismatch", message)
            for name, shape in saved.items():
                ranges = tile_ranges(math.prod(shape))
                self._weights.fill(name, ((at, read(name, at, stop)) for at, stop in ranges))
            return True
        finally:
            for file in opened:
                file.close()

    def restore_initial(self) -> None:
        """Restore the values that the script gave the tensors, as long as no update was accepted.

        The first call remembers the script's values: later rounds of this process may change the
        tensors, and the updates of those rounds may be lost.
        """
        if self._initial is None:
            self._initial = {
                name: [(start, tile.copy()) for start, tile in self._weights.raw_values(name)[1]]
                for name in self._names
            }
            return
        for name, tiles in self._initial.items():
            self._weights.fill(name, ((start, codecs.to_fp32(tile)) for start, tile in tiles))


@dataclass(slots=True)
class LocalLayers:
    """A script's model, split into exchanged tensors and tensors that stay with the participant.

    A process uses one instance for all its rounds. excluded: the tensors that are not exchanged.
    """

    all_weights: Weights
    exchanged: Weights = field(init=False)
    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    personal: PersonalModel | None = None
    excluded: LocalTensors | None = field(init=False, default=None)
    _personal_tensors: LocalTensors | None = field(init=False, default=None)

    def __post_init__(self) -> None:
        self.exchanged, names = split_weights(self.all_weights, self.include, self.exclude)
        if self.all_weights.sharded and (names or self.personal is not None):
            message = "local layers and personal models do not work with a sharded model yet"
            raise ContractError("ModelUnsupported", f"rounds(model): {message}; use DDP")
        if names:
            self.excluded = LocalTensors(self.all_weights, names, LAYERS_FILE)
        if self.personal is not None:
            self.personal.check_schema(self.exchanged.schema)
            self._personal_tensors = LocalTensors(self.personal.weights, None, PERSONAL_FILE)

    @property
    def saved(self) -> tuple[LocalTensors, ...]:
        """The tensors that `rnd.submit` saves on the scratch volume."""
        return tuple(one for one in (self.excluded, self._personal_tensors) if one is not None)

    def restore(self, round_state: RoundState, on_rank_zero: OnRankZero) -> None:
        """Restore the participant's own tensors, after the global model is loaded."""
        on_rank_zero(round_state.recover)
        if self.excluded is not None and not self.excluded.restore(round_state, on_rank_zero):
            self.excluded.restore_initial()
        tensors = self._personal_tensors
        if self.personal and tensors and not tensors.restore(round_state, on_rank_zero):
            self.personal.copy_from(self.all_weights)

    def attach_ditto(self, task: ParticipantTask) -> None:
        """Pull the personal model towards the global model in each step, until `detach_ditto`."""
        if self.personal is not None:
            self.personal.attach(self.exchanged, task.pull or 0.0)
        elif task.pull is not None:
            raise ContractError(
                "NoPersonalModel",
                "spec.personalization.ditto needs a personal model; pass rounds(..., "
                "personal=a second model, personal_optimizer=its optimizer)",
            )

    def detach_ditto(self) -> None:
        """Remove the round's hooks from the personal model's optimizer."""
        if self.personal is not None:
            self.personal.detach()

    def publish(
        self,
        round_state: RoundState,
        metrics: Mapping[str, Mapping[str, float]],
        model: SavedTensors,
    ) -> None:
        """Save the fine-tuned models on the participant's scratch volume, and remove older models.

        `model` writes the main one. Raises TryAgain (StateNotSaved).
        """
        models = model, self._personal_tensors
        round_state.publish_personal([one for one in models if one is not None], metrics)
