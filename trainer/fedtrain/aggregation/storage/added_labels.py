"""Fits an earlier training's head to a list of classes that is longer, or in another order.

Each old class keeps its row. A new one gets the mean of those rows, so its logit is the mean of
theirs, and the model picks the same class as before until it is trained.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from fedtrain.contract import normalize_label
from fedtrain.errors import ContractError
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.layout import Array
from fedtrain.files.model_config import parse_object
from fedtrain.files.modelfiles import ModelFiles

_CONFIGS = (BASE_CONFIG_FILE, "config.json")
_LAST_LAYER = re.compile(
    r"(linear|(?:.+\.)?(?:score|classifier(?:\.out_proj|\.linear_out|\.classifier)?))"
    r"\.(?:weight|bias)"
)
"""The layer with a row for each class, in a frozen encoder's head and in Transformers' models."""


@dataclass(frozen=True, slots=True)
class NewHead:
    """The tensors and the config files that replace those of the earlier model."""

    tensors: Mapping[str, Array]
    files: Mapping[str, str]

    def edit_schema(self, schema_text: str) -> str:
        schema = json.loads(schema_text)
        for entry in schema["tensors"]:
            if entry["name"] in self.tensors:
                entry["shape"] = list(self.tensors[entry["name"]].shape)
        return json.dumps(schema, indent=1) + "\n"


def fit_head(model: ModelFiles, files: Mapping[str, str], classes: Sequence[str]) -> NewHead | None:
    """The head for `classes`, or None if the model has just these, or has others, which the
    participants then report. Raises ContractError (EarlierModelMismatch)."""
    configs = {name: parse_object(files[name]) for name in _CONFIGS if name in files}
    old, new = _list_classes(next(iter(configs.values()), {})), list(map(normalize_label, classes))
    if not old or old == new or not set(old) <= set(new):
        return None
    # The row after the last one will be their mean.
    rows = [old.index(name) if name in old else len(old) for name in new]
    tensors = {}
    for name in _find_last_layer(model, len(old)):
        values = model.read(name).reshape(model.tensors[name].shape)
        tensors[name] = np.concatenate([values, values.mean(axis=0, keepdims=True)])[rows]
    names = {
        "id2label": dict(enumerate(classes)),
        "label2id": {name: at for at, name in enumerate(classes)},
    }
    texts = {name: json.dumps(one | names, indent=2) + "\n" for name, one in configs.items()}
    return NewHead(tensors, texts)


def _list_classes(config: Mapping[str, object]) -> list[str]:
    names = config.get("id2label")
    if not isinstance(names, dict):
        return []
    return [normalize_label(str(names.get(str(at)))) for at in range(len(names))]


def _find_last_layer(model: ModelFiles, classes: int) -> list[str]:
    names = [
        name
        for name, info in model.tensors.items()
        if _LAST_LAYER.fullmatch(name) and info.shape[:1] == (classes,) and info.dtype == "F32"
    ]
    if len({name.rpartition(".")[0] for name in names}) != 1:
        raise ContractError(
            "EarlierModelMismatch",
            "recipe.labels: fedtrain does not know which layer of the earlier model has a row for "
            "each label; list the same labels in the same order, or remove model.from",
        )
    return names
