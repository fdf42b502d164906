"""Publishes the final model of an earlier training as the first global model of a new one.

Unlike an import, it keeps the schema, so frozen factors, tied weights and the base model's
fingerprint carry over, and it keeps the hash algorithm, so the model has the same digest unless
its labels change. The strategy's state and the record of accepted updates belong to the earlier
training, and stay there.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from fedtrain.aggregation.storage.added_labels import fit_head
from fedtrain.common.job_log import log
from fedtrain.contract import (
    GLOBAL_FOLDER_PATTERN,
    MANIFEST_FILE,
    MODEL_FILE,
    SCHEMA_FILE,
    ContinueTask,
    ImportTask,
    Message,
    add_history,
    report_width,
)
from fedtrain.contract.spending import add_spending, find_last_model, list_spending, read_accepted
from fedtrain.errors import DataError
from fedtrain.files import model_config, model_history
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import Array, numpy_dtype
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import ModelFiles, digest_model, open_model
from fedtrain.files.publication import Publication, read_receipt
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter, read_text


def copy_model(task: ContinueTask, root: Path) -> Message:
    """Publish the model in `task.source`, if its tensors have the digest `task.digest`.

    Raises DataError (EarlierModelMissing, EarlierModelDamaged), ContractError
    (EarlierModelMismatch), and OSError if a volume fails.
    """
    folder, source = root / task.output, Path(task.source)
    text = read_receipt(folder, MANIFEST_FILE)
    if text is not None:
        log(f"{task.output} is already published; nothing to do")
    elif read_receipt(source, MANIFEST_FILE) is None:
        raise DataError("EarlierModelMissing", _describe(task, "is gone"))
    else:
        try:
            text = _publish(task, source, folder)
        except ValueError as error:
            message = _describe(task, f"is damaged ({error})")
            raise DataError("EarlierModelDamaged", message) from error
    manifest = Manifest.from_json(text)
    result = {"digest": manifest.digest, "size": manifest.size, "base_model": manifest.base_model}
    result |= model_history.report_history(folder) | report_width(folder)
    return Message(message=f"copied the model of {task.earlier}", result=result)


def is_global_folder(source: str) -> bool:
    """Whether the path names the folder with all of a training's global models."""
    has_tensors = any(Path(source).glob("*.safetensors"))
    return re.search(GLOBAL_FOLDER_PATTERN, source) is not None and not has_tensors


def copy_last_model(task: ImportTask, root: Path) -> Message:
    """Publish the newest model in another training's folder `global`, such as a restored one's.

    Raises like `copy_model`.
    """
    if (source := find_last_model(Path(task.source))) is None:
        message = f"spec.model.path: {task.source} has no global model; check it, or restore it"
        raise DataError("EarlierModelMissing", message)
    try:
        digest, (*_, own) = model_history.read_own_history(source)
    except ValueError as error:
        message = f"spec.model.path: the model in {source} is damaged ({error})"
        raise DataError("EarlierModelDamaged", message) from error
    log(f"continuing from {source}")
    continued = ContinueTask(
        training=task.training,
        uid=task.uid,
        round=task.round,
        attempt=task.attempt,
        output=task.output,
        source=str(source),
        earlier=own.name or Path(task.source).parent.name.rpartition("-")[0],
        digest=digest,
        privacy=own.privacy,
        base_model=None,
    )
    return copy_model(continued, root)


def _describe(task: ContinueTask, fault: str) -> str:
    return f"spec.model: the model of {task.earlier} {fault}; restore {task.source}"


def _publish(task: ContinueTask, source: Path, folder: Path) -> str:
    earlier = Manifest.from_json(read_text(source / MANIFEST_FILE))
    schema_text = read_text(source / SCHEMA_FILE)
    schema, files = Schema.from_json(schema_text), model_config.read(source, earlier.files)
    described, (*before, own) = model_history.read_own_history(source)
    if described != task.digest:
        raise ValueError(f"its manifest is that of {described}, not {task.digest}")
    # Manifests of released versions have neither the training's name nor its budget.
    history = [*before, replace(own, name=task.earlier, privacy=task.privacy)]
    spending = list_spending(schema_text, history, earlier.training, read_accepted(source))
    schema_text = add_spending(schema_text, spending)
    trained = [record for record in history if record.round > 0]
    with open_model(source) as model, Publication(folder, MANIFEST_FILE) as new:
        if (difference := schema.find_difference(model.tensors.values())) is not None:
            raise ValueError(difference)
        algorithm, head = algorithm_of(task.digest), fit_head(model, files, task.classes or ())
        if head is not None:
            schema_text, files = head.edit_schema(schema_text), files | dict(head.files)
            schema = Schema.from_json(schema_text)
        replaced = head.tensors if head else {}
        digest, size = _copy_tensors(model, replaced, schema, new.path, algorithm)
        found = digest_model(model, algorithm) if head else digest
        if found != task.digest:
            raise ValueError(f"its tensors have the digest {found}, not {task.digest}")
        manifest = Manifest(
            training=task.uid,
            round=task.round,
            n=task.attempt,
            base=None,
            digest=digest,
            size=size,
            files=model_config.compute_digests(files),
            base_model=task.base_model or earlier.base_model,
        )
        texts = {SCHEMA_FILE: add_history(schema_text, task.training, task.uid, trained), **files}
        return new.commit(manifest.to_json(), texts)


def _copy_tensors(
    model: ModelFiles, replaced: Mapping[str, Array], schema: Schema, folder: Path, algorithm: str
) -> tuple[str, int]:
    """Write the model as one file, and return the digest and the size of what was written."""
    layout, metadata = schema.layout(), {"format": "pt"}
    with TensorWriter(folder / MODEL_FILE, layout, metadata, algorithm=algorithm) as writer:
        for info in layout:
            if info.name in replaced:
                writer.write(info.name, 0, replaced[info.name].ravel())
                continue
            step = PIECE_BYTES // numpy_dtype(info.dtype).itemsize
            for start in range(0, info.count, step):
                piece = model.read(info.name, start, min(start + step, info.count))
                writer.write(info.name, start, piece)
        return writer.digest(), writer.size
