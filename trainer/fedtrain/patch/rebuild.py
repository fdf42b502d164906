"""Applies a chain of patches in one pass, which also hashes the new model.

Only the final digest is checked, because it proves the old model and every patch right at once. If
it is wrong, a second pass over the old model tells which side is to blame.
"""

import itertools
import os
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from fedtrain.common import atomic, file_status
from fedtrain.contract import (
    MANIFEST_FILE,
    MODEL_FILE,
    SCHEMA_FILE,
    TEMPORARY_PREFIX,
    Patch,
    split_digest,
)
from fedtrain.files import model_config, publication
from fedtrain.files.digest import algorithm_of, digest_bytes, tensor_tiles
from fedtrain.files.layout import numpy_dtype
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import ModelFiles, digest_model, open_model
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import TensorWriter, read_text
from fedtrain.patch.errors import BadPatch, DamagedModel, blame
from fedtrain.patch.reader import PatchReader, read_descriptor

PIECE = 256 * 1024
"""Elements that a thread patches at a time: whole blocks of any codec, which fit the CPU cache."""


def rebuild_model(
    old: Path,
    new: Path,
    folders: Sequence[Path],
    digest: str,
    threads: int = 1,
    *,
    flush: bool = True,
) -> None:
    """Write the model whose tensors have `digest` into `new`, which holds its manifest.

    `folders` are the patches, oldest first, and `old` is only read. The model is always written as
    one file, and gets its name last, once it is verified and flushed. Without `flush`, the tensors
    may not survive a power failure, although the folder's entries do. Raises BadPatch,
    DamagedModel, or OSError if a disk fails.
    """
    patches = [read_descriptor(folder) for folder in folders]
    _check_chain(patches, digest)
    manifest = _read_manifest(new, digest)
    staged = new / f"{TEMPORARY_PREFIX}{MODEL_FILE}"
    with ExitStack() as opened:
        with blame(DamagedModel, old):
            if file_status.is_symlink(old) or not file_status.is_dir(old):
                raise ValueError("it is missing, or a link rather than a folder")
            texts = _read_texts(old if patches else new, manifest, patches)
            schema = Schema.from_json(texts[SCHEMA_FILE])
            model = opened.enter_context(open_model(old))
            if (difference := schema.find_difference(model.tensors.values())) is not None:
                raise ValueError(difference)
        readers = [
            PatchReader(folder, patch, schema, opened)
            for folder, patch in zip(folders, patches, strict=True)
        ]
        for leftover in (staged, new / MODEL_FILE):
            leftover.unlink(missing_ok=True)
        algorithm = algorithm_of(digest)
        with TensorWriter(staged, schema.layout(), {"format": "pt"}, 0o666, algorithm) as writer:
            _Patcher(old, model, readers, writer, flush).run(schema, threads)
            if (found := writer.digest()) != digest:
                _check_old_model(old, model, patches[0].base if patches else digest)
                raise BadPatch(f"the patched model has the digest {found}, not {digest}")
            writer.close(flush=flush)
    _write_texts(new, texts)
    os.rename(staged, new / MODEL_FILE)
    atomic.sync_folder(new)


@dataclass(frozen=True, slots=True)
class _Patcher:
    """Writes the new model's tensors. Each thread takes one tile, and hashes it on the way."""

    old: Path
    model: ModelFiles
    patches: Sequence[PatchReader]
    writer: TensorWriter
    flushes: bool

    def run(self, schema: Schema, threads: int) -> None:
        pool = ThreadPoolExecutor(threads, "patch")
        try:
            tiles = [
                pool.submit(self._write_tile, spec, start, stop)
                for spec in schema.tensors
                for _, start, stop in tensor_tiles(self.model.tensors[spec.name])
                if start < stop
            ]
            for tile in tiles:
                tile.result()
        finally:
            pool.shutdown(cancel_futures=True)

    def _write_tile(self, spec: TensorSpec, start: int, stop: int) -> None:
        buffer = np.empty(min(PIECE, stop - start), numpy_dtype(spec.dtype))
        for at in range(start, stop, PIECE):
            values = buffer[: stop - at]
            if self.patches and spec.kind in ("buffer", "integer"):
                self.patches[-1].read_into(spec, at, values)
            else:
                with blame(DamagedModel, self.old):
                    self.model.read_into(spec.name, at, values)
            # Invalid input may overflow, which the digest then reveals.
            with np.errstate(over="ignore", invalid="ignore"):
                for patch in self.patches if spec.kind == "parameter" else ():
                    patch.add_step(spec, at, values)
            self.writer.write(spec.name, at, values)
        if self.flushes:
            self.writer.start_writeback(spec.name, start, stop)


def _check_chain(patches: Sequence[Patch], digest: str) -> None:
    for before, after in itertools.pairwise(patches):
        if (after.base, after.schema) != (before.digest, before.schema):
            message = f"the patch of round {after.round} does not follow that of {before.round}"
            raise BadPatch(message)
    if patches and patches[-1].digest != digest:
        raise BadPatch(f"the last patch gives the model {patches[-1].digest}, not {digest}")


def _read_manifest(new: Path, digest: str) -> Manifest:
    with blame(BadPatch, new):
        manifest = Manifest.from_json(read_text(new / MANIFEST_FILE))
        if (found := split_digest(manifest.digest)[0]) != digest:
            raise ValueError(f"{MANIFEST_FILE} describes the model {found[:80]}, not {digest}")
        # Check the names before any file is opened, since they might lead out of the old model.
        model_config.check(dict.fromkeys(manifest.files, ""))
    return manifest


def _read_texts(old: Path, manifest: Manifest, patches: Sequence[Patch]) -> dict[str, str]:
    """The schema and the text files, which never change during a training. Raises ValueError."""
    schema = read_text(old / SCHEMA_FILE)
    if patches and (found := digest_bytes(schema.encode())) != (wanted := patches[0].schema):
        raise ValueError(f"{SCHEMA_FILE} has the digest {found}, but the patch says {wanted}")
    return {SCHEMA_FILE: schema, **model_config.read(old, manifest.files)}


def _check_old_model(old: Path, model: ModelFiles, expected: str) -> None:
    with blame(DamagedModel, old):
        if (found := digest_model(model, algorithm_of(expected))) != expected:
            raise ValueError(f"its digest is {found}, but it should be {expected}")


def _write_texts(new: Path, texts: Mapping[str, str]) -> None:
    for name, text in texts.items():
        (new / name).unlink(missing_ok=True)
        with open(new / name, "xb") as file:
            file.write(text.encode())
            file.flush()
            publication.sync(file)
