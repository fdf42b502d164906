"""Publishes a checkpoint, in one file or shards, as the first global model, with floats in fp32.

Safetensors does not tell parameters from buffers, so buffers are recognized by the names of
PyTorch's batch norm statistics, `running_mean` and `running_var`.
"""

from collections.abc import Mapping
from pathlib import Path

import numpy as np

from fedtrain import compat
from fedtrain.aggregation.storage import checkpoint_formats
from fedtrain.common.job_log import Stopwatch, log
from fedtrain.contract import (
    MANIFEST_FILE,
    MODEL_FILE,
    SCHEMA_FILE,
    ImportTask,
    Message,
    add_history,
    report_width,
)
from fedtrain.errors import DataError
from fedtrain.files import codecs, model_config, model_history
from fedtrain.files.layout import FLOATING, TensorFileError, TensorInfo, numpy_dtype
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import ModelFiles, open_model
from fedtrain.files.publication import Publication, read_receipt
from fedtrain.files.schema import Kind, Schema, TensorSpec, is_exchanged
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter

_WRAPPERS = ("module.", f"{compat.COMPILED_MODULE.name}.")
_BUFFERS = ("running_mean", "running_var")


def import_model(task: ImportTask, root: Path, algorithm: str = "sha256") -> Message:
    """Publish the checkpoint `task.source` as the first global model, with a digest by `algorithm`.

    Raises DataError (ModelUnreadable) if it cannot be imported, and OSError if a volume fails.
    """
    folder = root / task.output
    text = read_receipt(folder, MANIFEST_FILE)
    if text is None:
        text = _publish(task, folder, algorithm)
    else:
        log(f"{task.output} is already published; nothing to do")
    manifest = Manifest.from_json(text)
    result = {"digest": manifest.digest, "size": manifest.size}
    result |= model_history.report_history(folder) | report_width(folder)
    return Message(message=f"imported {task.source} as {task.output}", result=result)


def _publish(task: ImportTask, folder: Path, algorithm: str) -> str:
    stopwatch = Stopwatch()
    try:
        # The Hugging Face cache consists of links. Following them is safe, because the user who
        # names the path also owns the volume.
        source = checkpoint_formats.find_model(Path(task.source))
        with open_model(source, links=True) as model:
            sources = _strip_wrapper_prefixes(model.tensors)
            schema = Schema.from_specs(
                _infer_spec(name, info)
                for name, info in sources.items()
                if is_exchanged(name, task.include, task.exclude)
            )
            if not any(spec.kind == "parameter" for spec in schema.tensors):
                what = "" if len(schema.tensors) == len(model.tensors) else " that is exchanged"
                raise TensorFileError("NoParameters", f"it holds no floating tensor{what}")
            files = model_config.read_from_checkpoint(Path(task.source))
            with Publication(folder, MANIFEST_FILE) as publication:
                path = publication.path / MODEL_FILE
                layout, metadata = schema.layout(), {"format": "pt"}
                with TensorWriter(path, layout, metadata, algorithm=algorithm) as writer:
                    for spec in schema.tensors:
                        _copy_tensor(model, sources[spec.name], writer, spec.name)
                    manifest = _build_manifest(task, schema, writer, files)
                log(f"imported {len(schema.tensors)} tensors: {stopwatch.format_rate(model.size)}")
                earlier = model_history.find_history(source)
                texts = {
                    SCHEMA_FILE: add_history(schema.to_json(), task.training, task.uid, earlier),
                    **files,
                }
                return publication.commit(manifest.to_json(), texts)
    except TensorFileError as error:
        message = f"{task.source}: {checkpoint_formats.explain_error(Path(task.source), error)}"
        raise DataError("ModelUnreadable", message) from error


def _strip_wrapper_prefixes(tensors: Mapping[str, TensorInfo]) -> dict[str, TensorInfo]:
    """Remove the prefixes of DDP and torch.compile, which Transformers could not load."""
    plain = dict(tensors)
    while prefix := next(
        (w for w in _WRAPPERS if plain and all(n.startswith(w) for n in plain)), None
    ):
        plain = {name.removeprefix(prefix): info for name, info in plain.items()}
    return plain


def _infer_spec(name: str, info: TensorInfo) -> TensorSpec:
    kind: Kind = "integer"
    if info.dtype in FLOATING:
        kind = "buffer" if name.rpartition(".")[2] in _BUFFERS else "parameter"
    dtype = "F32" if info.dtype in FLOATING else info.dtype
    return TensorSpec(name=name, dtype=dtype, shape=info.shape, kind=kind)


def _copy_tensor(model: ModelFiles, info: TensorInfo, writer: TensorWriter, name: str) -> None:
    step = PIECE_BYTES // numpy_dtype(info.dtype).itemsize
    for start in range(0, info.count, step):
        piece = model.read(info.name, start, min(start + step, info.count))
        if info.dtype in FLOATING:
            with np.errstate(over="ignore"):  # F64 is rounded to nearest, and may overflow
                piece = codecs.to_fp32(piece).astype(np.float32, copy=False)
            if not np.isfinite(piece).all():
                message = f"tensor {info.name[:80]!a} holds values that are not finite in fp32"
                raise TensorFileError("NotFinite", message)
        writer.write(name, start, piece)


def _build_manifest(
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
        files=model_config.compute_digests(files),
    )
