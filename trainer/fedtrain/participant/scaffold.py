"""A participant's control variate c_i, as in Algorithm 1, option II, of "SCAFFOLD: stochastic
controlled averaging for federated learning" (Karimireddy, Kale, Mohri, Reddi, Stich and Suresh,
ICML 2020, arXiv:1910.06378).

In a round the participant trains a copy y of the global model x. Each step is y ← y − η (g(y) − c_i
+ c), and after K steps the new control variate is c_i⁺ = c_i − c + (x − y) / (K η).

The aggregator saves the server's control variate c in a file beside the global model, and
`rnd.submit` saves c_i with `rnd.state`. The saved c_i always belongs to the last accepted update,
so c stays the mean of all c_i. The participant sends only its update, because the server can
compute the change of c_i from it and the round's length K η (`fedtrain.optim.effective_steps`).
"""

import contextlib
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from fedtrain.checkpoint.round_state import RoundState
from fedtrain.common import file_status
from fedtrain.contract import SERVER_FILE, ModelRef, split_digest
from fedtrain.errors import TryAgain
from fedtrain.files.digest import Digest, algorithm_of, new_hash, tensor_tiles
from fedtrain.files.layout import Array, TensorFileError, Tiles, plan
from fedtrain.files.modelfiles import INDEX_SUFFIX, ModelFiles, open_model
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import TensorFile, TensorWriter, bytes_of
from fedtrain.log import log
from fedtrain.models.weights import Weights
from fedtrain.participant.exchange_store import Store

CONTROL_FILE = "control.safetensors"
SLOT = "control"
"""Prefix of the control variate's tensors in server.safetensors, as in "control/<parameter>"."""

CONTROL_LOST = (
    "this participant's control variate is missing from its scratch volume; it starts from zero, "
    "and the server's control variate keeps the lost part"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlVariates:
    """The control variates of server (c) and participant (c_i) at the start of a round.

    is_saved: whether the scratch volume holds a c_i. length: the round's length K η, which `write`
    needs and which is known only after the training.
    """

    store: Store
    round_state: RoundState
    weights: Weights
    is_saved: bool
    length: float = 0.0

    def drift(self) -> Iterator[tuple[str, Tiles]]:
        """(name, SCAFFOLD's correction c − c_i) for each parameter; nothing while c and c_i are 0.

        The caller must read all tiles of each parameter, because reading hashes them. Raises
        TryAgain (BaseUnreadable, BaseDigestMismatch, StateUnreadable).
        """
        _, digest = split_digest(self._model.digest)
        with self._open_files() as (server, own):
            if server is None and own is None:
                return
            hashed = Digest(algorithm_of(self._model.digest))
            for spec in self._parameters():
                yield spec.name, _difference(spec, server, own, hashed)
            if server is not None and hashed.hexdigest() != digest:
                message = f"{self._model.path}/{SERVER_FILE} does not have the digest {digest}"
                raise TryAgain("BaseDigestMismatch", message)

    def write(self, folder: Path) -> None:
        """Write the new control variate c_i⁺, after the update was made.

        `drift` has verified the server's c, and `Store.publish_update` has verified the base.
        """
        parameters = self._parameters()
        layout = plan((spec.name, "F32", spec.shape) for spec in parameters)
        with (
            self.store.open_model(hashed=False) as base,
            self._open_files() as (server, own),
            TensorWriter(folder / CONTROL_FILE, layout, algorithm=None) as file,
        ):
            for spec in parameters:
                for start, delta in self.weights.deltas(spec.name, base.tiles(spec.name)):
                    after = np.multiply(delta, np.float32(-1 / self.length))
                    stop = start + delta.size
                    if own is not None:
                        after += own.read(spec.name, start, stop)
                    if server is not None:
                        after -= server.read(f"{SLOT}/{spec.name}", start, stop)
                    file.write(spec.name, start, after)

    @property
    def _model(self) -> ModelRef:
        assert self.store.task.model is not None, "a task to train names a global model"
        return self.store.task.model

    def _parameters(self) -> list[TensorSpec]:
        with self.store.open_model(hashed=False) as base:
            return [spec for spec in base.schema.tensors if spec.kind == "parameter"]

    @contextlib.contextmanager
    def _open_files(self) -> Iterator[tuple[ModelFiles | None, TensorFile | None]]:
        """Open the files of the control variates c and c_i, or yield None for a missing file."""
        whole = self.store.root / self._model.path / SERVER_FILE
        index = whole.with_name(SERVER_FILE + INDEX_SUFFIX)
        with ExitStack() as opened:
            server = own = None
            try:
                if split_digest(self._model.digest)[1] is not None:
                    server = open_model(index if file_status.exists(index) else whole)
                    opened.enter_context(server)
            except (OSError, TensorFileError) as error:
                raise TryAgain("BaseUnreadable", f"{self._model.path}: {error}") from error
            if self.is_saved:
                own = self.round_state.open_tensors(CONTROL_FILE)
                if own is None:
                    message = f"{CONTROL_FILE} is on rank 0's scratch only; use one shared claim"
                    raise TryAgain("StateUnreadable", message)
                opened.enter_context(own)
            yield server, own


def has_saved_control(round_state: RoundState) -> bool:
    """Whether the control variate c_i was saved; log a warning if c_i was lost."""
    file = round_state.open_tensors(CONTROL_FILE)
    if file is not None:
        file.close()
    elif round_state.accepted is not None:
        log(CONTROL_LOST)
    return file is not None


def _difference(
    spec: TensorSpec, server: ModelFiles | None, own: TensorFile | None, hashed: Digest
) -> Iterator[tuple[int, Array]]:
    """The control variates' difference c − c_i in tiles; hashes the tiles of c into `hashed`."""
    (info,) = plan([(f"{SLOT}/{spec.name}", "F32", spec.shape)])
    for index, start, stop in tensor_tiles(info):
        tile = np.zeros(stop - start, np.float32)
        if server is not None:
            try:
                server.read_into(info.name, start, tile)
            except (OSError, ValueError, KeyError) as error:
                raise TryAgain("BaseUnreadable", f"{SERVER_FILE}: {error}") from error
            found = new_hash(hashed.algorithm, bytes_of(tile)).digest()
            hashed.update(info.name, info.dtype, info.shape, index, found)
        if own is not None:
            try:
                tile -= own.read(spec.name, start, stop)
            except (OSError, ValueError, KeyError) as error:
                raise TryAgain("StateUnreadable", f"{CONTROL_FILE}: {error}") from error
        if tile.size:
            yield start, tile
