"""Writes the next global model and the strategy's state; each shard writes its own tensors."""

import os
import uuid
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

from fedtrain.aggregation.storage.strategy_state import describe_state
from fedtrain.contract import MODEL_FILE, SERVER_FILE
from fedtrain.files.layout import plan
from fedtrain.files.modelfiles import shard_name
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import TensorWriter

METADATA = {"format": "pt"}
"""Metadata that other readers of safetensors files expect."""


class ModelWriter:
    """A context manager for a new model's files; `finish` flushes them and gives them their names.

    specs: the model's tensors that this process writes. slots: the state that the strategy keeps
    for each parameter, as name → first value, such as "momentum" → 0. algorithm: algorithm of the
    files' digests.
    """

    def __init__(
        self,
        folder: Path,
        specs: Sequence[TensorSpec],
        slots: Mapping[str, float],
        index: int,
        count: int,
        algorithm: str,
    ) -> None:
        self._folder = folder
        self._specs = specs
        self._slots = slots
        self._shard = index, count
        self._algorithm = algorithm
        self._opened = ExitStack()
        self._files: dict[str, tuple[TensorWriter, Path]] = {}

    def __enter__(self) -> Self:
        model = tuple((spec.name, spec.dtype, spec.shape) for spec in self._specs)
        with ExitStack() as opened:
            self._open(opened, MODEL_FILE, model)
            if self._slots:
                self._open(opened, SERVER_FILE, describe_state(self._slots, self._specs))
            self._opened = opened.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._opened.__exit__(kind, error, trace)

    @property
    def model(self) -> TensorWriter:
        return self._files[MODEL_FILE][0]

    @property
    def state(self) -> TensorWriter | None:
        """The writer of the strategy's state, or None if the strategy has no state."""
        return self._files[SERVER_FILE][0] if self._slots else None

    def hashes(self) -> dict[str, dict[str, str]]:
        """The hex hashes of all written tiles, by file ("model" or "server") and tensor name."""
        return {
            Path(file).stem: {name: tiles.hex() for name, tiles in writer.tiles().items()}
            for file, (writer, _) in self._files.items()
        }

    def finish(self) -> dict[str, int]:
        """Flush and rename the written files; return the sizes of the files "model" and "server".

        Unlike the updates, the written files stay in the page cache: the next round reads these
        files first.
        """
        for file, (writer, path) in self._files.items():
            writer.close()
            os.replace(path, self._folder / shard_name(*self._shard, file))
        return {Path(file).stem: writer.size for file, (writer, _) in self._files.items()}

    def _open(
        self, opened: ExitStack, file: str, tensors: Sequence[tuple[str, str, tuple[int, ...]]]
    ) -> None:
        # Write under a temporary name: a shard that was killed may have left a file with the final
        # name.
        path = self._folder / f".part-{uuid.uuid4().hex}"
        writer = opened.enter_context(
            TensorWriter(path, plan(tensors), METADATA, algorithm=self._algorithm)
        )
        self._files[file] = writer, path
