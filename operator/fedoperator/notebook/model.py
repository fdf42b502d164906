"""Loads a global model into memory, as a dictionary from the names of tensors to numpy arrays."""

from pathlib import Path
from typing import Any

import numpy as np

from fedoperator.common.errors import UsageError
from fedtrain.contract import SCHEMA_FILE
from fedtrain.files import codecs, modelfiles, schema, tensorfile


class StateDict(dict[str, "np.ndarray[Any, Any]"]):
    """A model's tensors by name, as numpy arrays. A tied tensor has an entry for each of its names.
    The method `torch` returns torch tensors.

    path: the safetensors file of the model, or the index of its files.
    """

    path: Path

    def torch(self) -> "dict[str, Any]":
        """The model's tensors for `load_state_dict` of torch, without a copy."""
        import torch

        return {name: torch.from_numpy(array) for name, array in self.items()}

    def __repr__(self) -> str:
        count = sum(array.size for array in self.values())
        return f"<StateDict of {len(self)} tensors, {count:,} elements: {self.path}>"


def read(path: str | Path) -> StateDict:
    """Load the model at `path`, which is a safetensors file, the index of several such files, or a
    folder with either.

    `read` loads the whole model into memory. numpy has no bf16, so bf16 tensors become float32.
    Raises Refused if the path has no model or the model cannot be read.
    """
    location = Path(path)
    result = StateDict()
    result.path = location
    try:
        with modelfiles.open_model(location, links=True) as files:
            for name, info in files.tensors.items():
                array = files.read(name)
                if info.dtype == "BF16":
                    array = codecs.to_fp32(array)
                result[name] = array.reshape(info.shape)
        folder = location if location.is_dir() else location.parent
        schema_path = folder / SCHEMA_FILE
        if (
            schema_path.exists()
        ):  # only fedtrain's own models have schema.json, which lists tied names
            for spec in schema.Schema.from_json(tensorfile.read_text(schema_path)).tensors:
                result |= dict.fromkeys(spec.aliases, result[spec.name])
    except (OSError, ValueError, KeyError) as error:
        raise UsageError(f"{location}: cannot read a model there: {error}") from error
    return result
