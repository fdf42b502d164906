"""Loads a model from files of another dtype without copying it on the host.

Its matrices stay mapped from the files, so all ranks of a node share them, until `convert_weights`
converts them block by block. The result is the model that loading in its own dtype gives, bit for
bit.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open
from transformers import PreTrainedModel

from fedtrain import compat
from fedtrain.log import log

_DTYPES = {"BF16": torch.bfloat16, "F16": torch.float16, "F32": torch.float32}
_STORED = "fedtrain_stored_dtype"
"""The attribute of a model that has matrices in the dtype of its files."""


@contextlib.contextmanager
def keep_mapped(folder: Path, wanted: torch.dtype) -> Iterator[None]:
    """Make `from_pretrained` leave the matrices in the dtype that they have in `folder`.

    Asking it for that dtype would also round new heads, computed buffers, and the vectors that some
    models store in float32. Transformers has no public way to choose the dtype of single weights.
    """
    stored, plan_dtypes = _find_stored_dtype(folder), compat.PLAN_DTYPES.find(PreTrainedModel)
    stored = None if stored == wanted else stored
    if stored is not None and plan_dtypes is None:
        log("with this version of Transformers, each rank loads its own copy of the whole model")
    if stored is None or plan_dtypes is None:
        yield
        return

    def plan_matrices(model: Any, dtype: torch.dtype) -> dict[str, Any]:
        # `convert_weights` gives all matrices one dtype, which such a model must not get.
        if wanted != torch.float32 and compat.FLOAT32_MODULES.find(model):
            usual: dict[str, Any] = plan_dtypes(model, dtype)
            return usual
        setattr(model, _STORED, stored)
        weights = model.named_parameters(remove_duplicate=False)
        names = (name for name, one in weights if one.ndim > 1 and one.requires_grad)
        return {f"^{re.escape(name)}$": stored for name in names}

    compat.PLAN_DTYPES.set(PreTrainedModel, plan_matrices)
    try:
        yield
    finally:
        compat.PLAN_DTYPES.set(PreTrainedModel, plan_dtypes)


def convert_weights(
    model: Any,
    weights: Iterable[torch.Tensor],
    device: torch.device,
    trained: torch.dtype = torch.float32,
) -> None:
    """Give those of `model`'s `weights` that `keep_mapped` has left their dtype, on `device`.

    That is the model's dtype for the frozen ones, and `trained` for the others.
    """
    stored = getattr(model, _STORED, None)
    for weight in weights:
        if weight.dtype == stored and weight.ndim > 1:
            dtype = trained if weight.requires_grad else model.config.dtype
            weight.data = weight.data.to(device).to(dtype)


def _find_stored_dtype(folder: Path) -> torch.dtype | None:
    """The dtype of all floating-point matrices in `folder`, if they have one."""
    found = set()
    for path in folder.rglob("*.safetensors"):
        with safe_open(path, "pt") as file:
            tensors = map(file.get_slice, file.keys())
            found |= {one.get_dtype() for one in tensors if len(one.get_shape()) > 1}
    floats = [name for name in found if name.startswith(("F", "BF"))]
    return _DTYPES.get(floats[0]) if len(floats) == 1 else None
