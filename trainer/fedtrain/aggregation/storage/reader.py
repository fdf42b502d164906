"""Opens the current global model, from which a round starts."""

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from fedtrain.aggregation.reduce.stream import OpenModel
from fedtrain.contract import MANIFEST_FILE, SCHEMA_FILE, AggregateTask
from fedtrain.errors import TryAgain
from fedtrain.files import text_files
from fedtrain.files.layout import FLOATING
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import open_model
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import read_text


@dataclass(frozen=True, slots=True, kw_only=True)
class GlobalModel:
    """The global model that the round starts from, with its schema, manifest and text files."""

    file: OpenModel
    schema_text: str
    schema: Schema
    manifest: Manifest
    manifest_text: str
    files: Mapping[str, str]


def open_global_model(task: AggregateTask, root: Path, opened: ExitStack) -> GlobalModel:
    folder = root / task.model.path
    try:
        file = opened.enter_context(open_model(folder))
        text = read_text(folder / SCHEMA_FILE)
        schema = Schema.from_json(text)
        manifest_text = read_text(folder / MANIFEST_FILE)
        manifest = Manifest.from_json(manifest_text)
        files = text_files.read(folder, manifest.files)
    except ValueError as error:
        raise TryAgain("BaseUnreadable", f"{task.model.path}: {error}") from error
    difference = schema.find_difference(file.tensors.values())
    for spec in schema.tensors:
        if spec.dtype in FLOATING and spec.dtype != "F32":
            difference = f"tensor {spec.name[:80]!a} is {spec.dtype}; a global model must be F32"
    if difference is not None:
        raise TryAgain("BaseUnreadable", f"{task.model.path} is invalid: {difference}")
    return GlobalModel(
        file=file,
        schema_text=text,
        schema=schema,
        manifest=manifest,
        manifest_text=manifest_text,
        files=files,
    )
