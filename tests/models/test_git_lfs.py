"""A Git LFS pointer is reported with its name and the remedy, wherever a model is opened."""

import json
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file

from fedoperator.cli.commands.plan import model_size
from fedoperator.common.errors import UsageError
from fedtrain import base_model, export, verify
from fedtrain.aggregation.storage.checkpoint_import import import_model
from fedtrain.contract import ImportTask
from fedtrain.errors import DataError

POINTER = "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1234\n"
SHARD = "model-00002-of-00002.safetensors"
INDEX = "model.safetensors.index.json"


def a_clone(folder: Path, pointer: str) -> Path:
    folder.mkdir()
    shards = {"a": "model-00001-of-00002.safetensors", "b": SHARD}
    for name, file in shards.items():
        save_file({name: np.ones(2, np.float32)}, folder / file)
    (folder / INDEX).write_text(json.dumps({"weight_map": shards}))
    for name in ("pytorch_model.bin", "consolidated.safetensors", pointer):
        (folder / name).write_text(POINTER)
    return folder


@pytest.mark.parametrize("name", [SHARD, INDEX, "tokenizer.json"])
def test_a_checkpoint_and_a_base_model_name_their_pointer(tmp_path, name):
    clone = a_clone(tmp_path / "clone", name)
    task = ImportTask(
        training="t", uid="u", round=0, attempt=1, source=str(clone), output="global/0/1"
    )
    with pytest.raises(DataError, match=f"{name} .*git lfs pull"):
        import_model(task, tmp_path)
    with pytest.raises(DataError, match=f"{name} .*git lfs pull"):
        base_model(clone)


def test_formats_that_are_not_loaded_may_stay_pointers(tmp_path):
    clone = a_clone(tmp_path / "clone", "model.onnx")
    assert base_model(clone) == clone


def test_a_plan_names_the_pointer(tmp_path):
    with pytest.raises(UsageError, match=f"{SHARD} .*git lfs pull"):
        model_size.read(a_clone(tmp_path / "clone", SHARD), None)


@pytest.mark.parametrize("name", ["model.safetensors", "tokenizer.json"])
def test_export_and_verify_name_the_pointer(a_training, tmp_path, name):
    folder = a_training().begin({"w": np.ones(3, np.float32)}, files={"tokenizer.json": "{}"})
    (folder / name).write_text(POINTER)
    with pytest.raises(ValueError, match=f"{name} .*git lfs pull"):
        export.export(folder, tmp_path / "out")
    with pytest.raises(ValueError, match=f"{name} .*git lfs pull"):
        verify.verify_model(folder)
