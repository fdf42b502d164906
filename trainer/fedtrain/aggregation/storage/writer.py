"""Writes the next global model and the strategy's state; each shard writes its own tensors."""

import os
import uuid
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from fedtrain.aggregation.storage.early_flush import EarlyFlush
from fedtrain.aggregation.storage.strategy_state import describe_state
from fedtrain.contract import MODEL_FILE, PATCH_FILE, SERVER_FILE
from fedtrain.files.codecs import Codec
from fedtrain.files.layout import TensorType, plan
from fedtrain.files.modelfiles import shard_name
from fedtrain.files.patches import describe_patch
from fedtrain.files.schema import TensorSpec, describe_tensors
from fedtrain.files.tensorfile import TensorWriter

METADATA = {"format": "pt"}
"""Metadata that other readers of safetensors files expect."""


class ModelWriter:
    """One shard's files of the next model. If an error unwinds `opened`, they are deleted.

    Args:
        specs: The tensors that this shard writes.
        slots: The parts of the strategy's state. Without any, `state` is None.
        algorithm: The hash algorithm of the files' digests.
        download: The codec of the round's patch. Without one, `patch` is None.
    """

    def __init__(
        self,
        opened: ExitStack,
        folder: Path,
        specs: Sequence[TensorSpec],
        slots: Mapping[str, float],
        algorithm: str,
        *,
        download: Codec | None = None,
    ) -> None:
        self._files: dict[str, tuple[TensorWriter, Path]] = {}

        def create(file: str, tensors: Sequence[TensorType], algorithm: str | None) -> TensorWriter:
            # A shard that was killed may have left a file with the final name.
            path = folder / f".part-{uuid.uuid4().hex}"
            writer = TensorWriter(path, plan(tensors), METADATA, algorithm=algorithm)
            self._files[file] = opened.enter_context(writer), path
            return writer

        self.model = create(MODEL_FILE, describe_tensors(specs), algorithm)
        self.state = create(SERVER_FILE, describe_state(slots, specs), algorithm) if slots else None
        self.patch = None
        if download is not None:  # a patch needs no digest, because that of its model proves it
            self.patch = create(PATCH_FILE, describe_patch(specs, download), None)
        self._early_flush = opened.enter_context(EarlyFlush([w for w, _ in self._files.values()]))

    def hashes(self) -> dict[str, dict[str, str]]:
        """The hex hashes of all written tiles, by file ("model" or "server") and tensor name."""
        return {
            Path(file).stem: {name: tiles.hex() for name, tiles in writer.tiles().items()}
            for file, (writer, _) in self._files.items()
            if file != PATCH_FILE
        }

    def finish(self, index: int, count: int) -> dict[str, int]:
        """Flush the files, name them as shard `index` of `count`, and return their sizes.

        The sizes are listed as in `PassReport.written`.
        Unlike the updates, they stay in the page cache, because the next round reads them first.
        """
        self._early_flush.finish()
        for file, (writer, path) in self._files.items():
            writer.close()
            os.replace(path, path.with_name(shard_name(index, count, file)))
        return {
            shard_name(index, count, file) if file == PATCH_FILE else Path(file).stem: writer.size
            for file, (writer, _) in self._files.items()
        }
