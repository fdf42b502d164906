"""Publishes a checkpoint, in one file or shards, as the first global model, with floats in fp32.

A safetensors file does not say which tensors are parameters and which are buffers. `importing`
recognises buffers by their names: `running_mean` and `running_var`, the running statistics of
PyTorch's batch norms.
"""

from collections.abc import Mapping
from pathlib import Path

import numpy as np

from fedtrain.aggregation import foreign
from fedtrain.aggregation.log import Stopwatch, say
from fedtrain.contract import MANIFEST_FILE, MODEL_FILE, SCHEMA_FILE, ImportTask, Message
from fedtrain.errors import DataError
from fedtrain.files import codecs, modeltexts, patterns
from fedtrain.files.layout import FLOATING, Array, TensorFileError, TensorInfo, numpy_dtype
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import ModelFiles, open_model
from fedtrain.files.publication import Publication, published
from fedtrain.files.schema import Kind, Schema, TensorSpec
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter

_WRAPPERS = ("module.", "_orig_mod.")
_BUFFERS = ("running_mean", "running_var")


def import_model(task: ImportTask, root: Path, algorithm: str = "sha256") -> Message:
    """Publish the checkpoint `task.source` as the first global model, in `task.output`.

    algorithm: algorithm of the model's digest. Raises DataError (ModelUnreadable) if the checkpoint
    cannot be imported, and OSError if a volume fails.
    """
    folder = root / task.output
    text = published(folder, MANIFEST_FILE)
    if text is None:
        text = _publish(task, folder, algorithm)
    else:
        say(f"{task.output} is already published; nothing to do")
    manifest = Manifest.from_json(text)
    result = {"digest": manifest.digest, "size": manifest.size}
    return Message(message=f"{task.source} became {task.output}", result=result)


def _publish(task: ImportTask, folder: Path, algorithm: str) -> str:
    watch = Stopwatch()
    try:
        # Follow symbolic links, because the cache of Hugging Face consists of them. Following links
        # is safe: the user who names the checkpoint's path also owns the volume claim that holds
        # the checkpoint.
        with open_model(foreign.model_in(Path(task.source)), links=True) as model:
            sources = _without_wrappers(model.tensors)
            schema = Schema.of(
                _spec(name, info)
                for name, info in sources.items()
                if patterns.travels(name, task.include, task.exclude)
            )
            if not any(spec.kind == "parameter" for spec in schema.tensors):
                what = "" if len(schema.tensors) == len(model.tensors) else " that is exchanged"
                raise TensorFileError("NoParameters", f"it holds no floating tensor{what}")
            files = modeltexts.beside(Path(task.source))
            with Publication(folder, MANIFEST_FILE) as publication:
                path = publication.path / MODEL_FILE
                layout, marks = schema.layout(), {"format": "pt"}
                with TensorWriter(path, layout, marks, algorithm=algorithm) as writer:
                    for spec in schema.tensors:
                        _copy(model, sources[spec.name], writer, spec.name)
                    manifest = _manifest(task, schema, writer, files)
                say(f"imported {len(schema.tensors)} tensors: {watch.rate(model.size)}")
                return publication.commit(
                    manifest.to_json(), {SCHEMA_FILE: schema.to_json(), **files}
                )
    except TensorFileError as error:
        sentence = f"{task.source}: {foreign.explained(Path(task.source), error)}"
        raise DataError("ModelUnreadable", sentence) from error


def _without_wrappers(tensors: Mapping[str, TensorInfo]) -> dict[str, TensorInfo]:
    """The tensors by name, without the prefixes that DDP and torch.compile put before every name.

    If tensor names kept the prefix `module` or `_orig_mod`, Transformers could not load the
    exported model.
    """
    plain = dict(tensors)
    while prefix := next(
        (w for w in _WRAPPERS if plain and all(n.startswith(w) for n in plain)), None
    ):
        plain = {name.removeprefix(prefix): info for name, info in plain.items()}
    return plain


def _spec(name: str, info: TensorInfo) -> TensorSpec:
    kind: Kind = "integer"
    if info.dtype in FLOATING:
        kind = "buffer" if name.rpartition(".")[2] in _BUFFERS else "parameter"
    dtype = "F32" if info.dtype in FLOATING else info.dtype
    return TensorSpec(name=name, dtype=dtype, shape=info.shape, kind=kind)


def _copy(model: ModelFiles, info: TensorInfo, writer: TensorWriter, name: str) -> None:
    step = PIECE_BYTES // numpy_dtype(info.dtype).itemsize
    for start in range(0, info.count, step):
        piece = model.read(info.name, start, min(start + step, info.count))
        if info.dtype in FLOATING:
            piece = widened(piece, info.dtype)
            if not np.isfinite(piece).all():
                sentence = f"tensor {info.name[:80]!a} holds values that are not finite in fp32"
                raise TensorFileError("NotFinite", sentence)
        writer.write(name, start, piece)


def widened(piece: Array, dtype: str) -> Array:
    """Convert floating values to fp32: exact for BF16 and F16, rounded to nearest for F64."""
    if dtype == "BF16":
        return codecs.widened(piece)
    with np.errstate(over="ignore"):
        return piece.astype(np.float32, copy=False)


def _manifest(
    task: ImportTask, schema: Schema, writer: TensorWriter, files: Mapping[str, str]
) -> Manifest:
    return Manifest(
        training=task.uid,
        round=task.round,
        n=int(Path(task.output).name),
        base=None,
        digest=writer.digest(),
        size=writer.size,
        counters={
            "elements": sum(info.count for info in schema.layout()),
            "tensors": len(schema.tensors),
        },
        files=modeltexts.digests(files),
    )
