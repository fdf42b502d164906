"""The tensors that stay with a participant: layers that are not exchanged, and a personal model.

    layers.safetensors holds tensors that `spec.exchange` leaves out (`fedtrain.models.exchange_filter`).
    personal.safetensors holds the personal model v_k of Ditto (`fedtrain.participant.ditto`).

`fedtrain.checkpoint.round_state` saves layers.safetensors and personal.safetensors beside `rnd.state`. A
round begins with the saved tensors of the participant's last *accepted* attempt. `LocalTensors`
saves and restores tensors in tiles, in the model's own dtype. Rank 0 reads the saved tensors and
sends them to the other ranks.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, TypeVar

from fedtrain.checkpoint.round_state import RoundState
from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.files import codecs
from fedtrain.files.layout import Array, numpy_dtype, plan
from fedtrain.files.tensorfile import TensorFile, TensorWriter
from fedtrain.models import exchange_filter
from fedtrain.models.adapters import unscaled
from fedtrain.models.weights import Weights, tile_ranges
from fedtrain.participant.ditto import PersonalModel

LAYERS_FILE = "layers.safetensors"
PERSONAL_FILE = "personal.safetensors"
MODEL_FILE = "model.safetensors"

T = TypeVar("T")


class OnRankZero(Protocol):
    """The type of `Session.on_rank_zero`: run `act` on rank 0, and return its result on all ranks."""

    def __call__(self, act: Callable[[], T], /) -> T: ...


class LocalTensors:
    """Tensors of a model that a participant saves in one file on its scratch volume."""

    def __init__(self, weights: Weights, names: Sequence[str], file: str) -> None:
        self.file = file
        self._weights = unscaled(weights)
        self._names = tuple(names)
        self._shapes = {spec.name: spec.shape for spec in weights.schema.tensors}
        self._initial: dict[str, tuple[str, list[tuple[int, Array]]]] | None = None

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

        def found() -> dict[str, tuple[str, tuple[int, ...]]] | None:
            file = round_state.open_tensors(self.file)
            if file is None:
                return None
            opened.append(file)
            # Ignore the buffers in `left_out`, which versions of fedtrain up to commit fbe87c5
            # saved, too.
            return {
                name: (info.dtype, info.shape)
                for name, info in file.tensors.items()
                if name not in self._weights.skipped_buffers
            }

        def read(name: str, start: int, stop: int) -> Array:
            return on_rank_zero(lambda: round_state.read(opened[0], name, start, stop))

        try:
            saved = on_rank_zero(found)
            if saved is None:
                return False
            shapes = {name: shape for name, (_, shape) in saved.items()}
            if shapes != {name: self._shapes[name] for name in self._names}:
                message = f"{self.file} belongs to another model; build the same model each time"
                raise ContractError("SchemaMismatch", message)
            for name, (dtype, _) in saved.items():
                self._weights.fill(name, self._tiles(name, dtype, read))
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
            own = ((name, *self._weights.raw_values(name)) for name in self._names)
            self._initial = {
                name: (dtype, [(start, tile.copy()) for start, tile in tiles])
                for name, dtype, tiles in own
            }
            return
        for name, (dtype, built) in self._initial.items():
            self._weights.fill(name, ((start, _widen(tile, dtype)) for start, tile in built))

    def _tiles(
        self, name: str, dtype: str, read: Callable[[str, int, int], Array]
    ) -> Iterator[tuple[int, Array]]:
        for start, stop in tile_ranges(math.prod(self._shapes[name])):
            yield start, _widen(read(name, start, stop), dtype)


def _widen(tile: Array, dtype: str) -> Array:
    return codecs.to_fp32(tile) if dtype == "BF16" else tile


@dataclass(slots=True, kw_only=True)
class LocalLayers:
    """A script's model, split into exchanged tensors and tensors that stay with the participant.

    A process uses the same `LocalLayers` object for all its rounds. whole: all tensors of the script's
    model. weights: the tensors that participants exchange. layers: the tensors that are not
    exchanged, or None. personal: the script's personal model, or None.
    """

    all_weights: Weights
    exchanged: Weights = field(init=False)
    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    personal: PersonalModel | None = None
    excluded: LocalTensors | None = field(init=False, default=None)
    _personal_tensors: LocalTensors | None = field(init=False, default=None)

    def __post_init__(self) -> None:
        self.exchanged, names = exchange_filter.split_weights(
            self.all_weights, self.include, self.exclude
        )
        if self.all_weights.sharded and (names or self.personal is not None):
            message = "own layers and personal models do not work with a sharded model yet"
            raise ContractError("ModelUnsupported", f"rounds(model): {message}; use DDP")
        if names:
            self.excluded = LocalTensors(self.all_weights, names, LAYERS_FILE)
        if self.personal is not None:
            self.personal.check_schema(self.exchanged.schema)
            personal = self.personal.weights
            everything = [spec.name for spec in personal.schema.tensors]
            self._personal_tensors = LocalTensors(personal, everything, PERSONAL_FILE)

    @property
    def saved(self) -> tuple[LocalTensors, ...]:
        """The tensors that `rnd.submit` saves on the scratch volume."""
        return tuple(one for one in (self.excluded, self._personal_tensors) if one is not None)

    def restore(self, round_state: RoundState, on_rank_zero: OnRankZero) -> None:
        """Restore the participant's own tensors; call `restore` after the global model is loaded."""
        if self.excluded is not None and not self.excluded.restore(round_state, on_rank_zero):
            self.excluded.restore_initial()
        if self._personal_tensors is not None and not self._personal_tensors.restore(
            round_state, on_rank_zero
        ):
            assert self.personal is not None, "_twin is set only with a personal model"
            self.personal.copy_from(self.all_weights)

    def attach_ditto(self, task: ParticipantTask) -> None:
        """Pull the personal model towards the loaded global model, in each step until `detach_ditto`."""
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

    def publish(self, round_state: RoundState, metrics: Mapping[str, Mapping[str, float]]) -> None:
        """Save the fine-tuned models on the participant's scratch volume, and remove older models.

        Raises TryAgain (StateNotSaved).
        """
        names = [spec.name for spec in self.all_weights.schema.tensors]
        models = [LocalTensors(self.all_weights, names, MODEL_FILE)]
        round_state.publish_personal(
            [*models, self._personal_tensors] if self._personal_tensors is not None else models,
            metrics,
        )
