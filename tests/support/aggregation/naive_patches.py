"""Makes and applies patches in the most obvious way: on whole tensors, in memory."""

import dataclasses
import json
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from fedtrain import contract
from fedtrain.aggregation import engine
from fedtrain.contract import AggregateTask
from fedtrain.files import codecs
from tests.support.aggregation.federation import Arrays, write_tensors
from tests.support.aggregation.hostile import naive
from tests.support.aggregation.hostile.naive_decoding import decoded
from tests.support.aggregation.patches import PatchedTraining, read_model, read_state


def predict_round(
    training: PatchedTraining, task: AggregateTask, copy: Path
) -> tuple[Arrays, Arrays]:
    """The model and the state that `task` must publish, from a plain aggregation in `copy`."""
    base, state = read_model(training.folder), read_state(training.folder)
    model, next_state = _aggregate_plainly(training, task, copy)
    codec = codecs.create_codec(task.download)
    assert codec is not None
    for name in _list_parameters(training.folder):
        step = model[name] - base[name] + state.get(f"remainder/{name}", np.float32(0))
        sent = codecs.to_fp32(codec.decode(codec.encode(step.ravel()), step.size))
        model[name] = base[name] + sent.reshape(step.shape)
        next_state[f"remainder/{name}"] = step - (model[name] - base[name])
    return model, next_state


def apply_patches(old: Path, folders: Sequence[Path]) -> Arrays:
    """Apply patches as docs/reference/strategies.md describes, without fedtrain's decoders."""
    model, parameters = read_model(old), _list_parameters(old)
    for folder in folders:
        descriptor = json.loads((folder / "patch.json").read_text())
        found: naive.Tensors = {}
        for file in descriptor["files"]:
            found |= naive.tensors(naive.regular(folder / file))
        for name, array in model.items():
            if name in parameters:
                step = decoded(found, name, array.shape, descriptor["codec"])
                model[name] = array + step.reshape(array.shape)
            elif name in found:
                model[name] = naive.values(found[name][0], found[name][2]).reshape(array.shape)
    return model


def _aggregate_plainly(
    training: PatchedTraining, task: AggregateTask, copy: Path
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Aggregate the same updates without patches, and so without the remainder in the state."""
    shutil.copytree(training.root, copy)
    state = read_state(training.folder)
    for file in (copy / task.model.path).glob("server*"):
        file.unlink()
    digest = training.digest
    if own := {name: array for name, array in state.items() if not name.startswith("remainder/")}:
        path = copy / task.model.path / contract.SERVER_FILE
        digest = contract.join_digest(digest, write_tensors(path, own, training.algorithm)[0])
    for receipt in copy.glob(f"updates/*/{task.round}/1/{contract.RECEIPT_FILE}"):
        receipt.write_text(receipt.read_text().replace(task.model.digest, digest))
    model = dataclasses.replace(task.model, digest=digest)
    engine.aggregate(dataclasses.replace(task, model=model, download=None, shards=1), copy, 1)
    return read_model(copy / task.output), read_state(copy / task.output)


def _list_parameters(folder: Path) -> list[str]:
    tensors: list[Mapping[str, Any]] = json.loads((folder / "schema.json").read_text())["tensors"]
    return [tensor["name"] for tensor in tensors if tensor["kind"] == "parameter"]
