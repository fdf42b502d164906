"""Opens the current global model, from which a round starts."""

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from fedtrain.contract import MANIFEST_FILE, SCHEMA_FILE, AggregateTask, split_digest
from fedtrain.errors import TryAgain
from fedtrain.files import model_config, publication
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import FLOATING, Array, TensorFileError
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import ModelFiles, open_model
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import read_text


@dataclass(frozen=True, slots=True, kw_only=True)
class GlobalModel:
    """The global model that the round starts from, with its schema, manifest and text files."""

    file: ModelFiles
    digest: str
    schema_text: str
    schema: Schema
    manifest: Manifest
    manifest_text: str
    files: Mapping[str, str]

    @property
    def algorithm(self) -> str:
        """The hash algorithm of this model's digest, and so of all digests in the round."""
        return algorithm_of(self.digest)

    def read_into(self, name: str, start: int, out: Array) -> None:
        """Fill `out` from element `start` of a tensor. Raises TryAgain if the file is damaged."""
        try:
            self.file.read_into(name, start, out)
        except TensorFileError as error:
            message = f"tensor {name[:80]!a} of the global model: {error}"
            raise TryAgain("BaseUnreadable", message) from error


def open_global_model(task: AggregateTask, root: Path, opened: ExitStack) -> GlobalModel:
    folder = root / task.model.path
    publication.refresh_path(folder)  # a shard on this node may have looked for it too early
    try:
        file = opened.enter_context(open_model(folder))
        text = read_text(folder / SCHEMA_FILE)
        schema = Schema.from_json(text)
        manifest_text = read_text(folder / MANIFEST_FILE)
        manifest = Manifest.from_json(manifest_text)
        files = model_config.read(folder, manifest.files)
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
        digest=split_digest(task.model.digest)[0],
        schema_text=text,
        schema=schema,
        manifest=manifest,
        manifest_text=manifest_text,
        files=files,
    )
