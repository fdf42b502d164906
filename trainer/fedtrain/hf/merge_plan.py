"""Decides whether an adapter can be merged straight into its base model's files.

That takes plain LoRA on linear layers, and files that hold each frozen tensor as the model does.
The adapter's fingerprint of its base model lists those tensors, so no model has to be built.
"""

import dataclasses
import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
import peft

from fedtrain.files import codecs
from fedtrain.files.base_fingerprint import Fingerprint, Sketch, choose_positions, make_sketch
from fedtrain.files.modelfiles import ModelFiles

FLOATS = ("F32", "F16", "BF16")
_PREFIX, _SUFFIXES = "base_model.model.", (".lora_A.weight", ".lora_B.weight")
_HARMLESS_SETTINGS = {
    *("r", "lora_alpha", "use_rslora", "lora_dropout", "target_modules", "exclude_modules"),
    *("layers_to_transform", "layers_pattern", "init_lora_weights", "inference_mode"),
    *("task_type", "auto_mapping", "base_model_name_or_path", "revision", "peft_version"),
}
"""Any other setting of PEFT, now or in future, may change what a layer computes."""
_WRAPPERS = {"model", "transformer"}
"""The parts of a tensor's name that Transformers adds, drops or moves when it loads a file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MergePlan:
    """What to do with the tensors of the files, by their names there.

    Attributes:
        factors: The names of A and B in the adapter.
        scale: The factor of B·A.
        quantized: The tensors that the training has rounded to 4 bits.
        sketches: The fingerprint of each frozen tensor.
    """

    factors: Mapping[str, tuple[str, str]]
    scale: float
    quantized: frozenset[str]
    sketches: Mapping[str, Sketch]


def plan_merge(
    config: Any, adapter: ModelFiles, base: ModelFiles, fingerprint: Fingerprint
) -> MergePlan | None:
    """The plan, or None if the merge needs the whole model. `config` is the adapter's."""
    if not _is_plain_lora(config) or not fingerprint:
        return None
    stored = _find_stored_names(base, fingerprint)
    twins = defaultdict(list)
    for name, sketch in fingerprint.items():
        twins[sketch].append(name)
    # Of tied tensors, the files need only one.
    if any(stored.keys().isdisjoint(names) for names in twins.values()):
        return None
    factors = {}
    for name in adapter.tensors:
        layer = name.removeprefix(_PREFIX).removesuffix(_SUFFIXES[0]).removesuffix(_SUFFIXES[1])
        a, b = (f"{_PREFIX}{layer}{suffix}" for suffix in _SUFFIXES)
        weight = f"{layer}.weight"
        if weight not in stored or not {a, b} <= adapter.tensors.keys():
            return None
        shape = fingerprint[weight].shape
        shapes = adapter.tensors[b].shape, adapter.tensors[a].shape
        fits = len(shape) == 2 and shapes == ((shape[0], config.r), (config.r, shape[1]))
        if not fits or len(twins[fingerprint[weight]]) > 1:
            return None
        factors[stored[weight]] = a, b
    return MergePlan(
        factors=factors,
        scale=config.lora_alpha / (math.sqrt(config.r) if config.use_rslora else config.r),
        quantized=frozenset(stored[name] for name in stored if fingerprint[name].quantized),
        sketches={stored[name]: fingerprint[name] for name in stored},
    )


def find_different(base: ModelFiles, plan: MergePlan) -> str | None:
    """The first tensor of the files that is not the one that the adapter was trained on."""
    for name, expected in sorted(plan.sketches.items()):
        positions = choose_positions(expected.shape).tolist()
        sample = np.concatenate([base.read(name, at, at + 1) for at in positions])
        if not make_sketch(expected.shape, codecs.to_fp32(sample).astype(float)).matches(expected):
            return name
    return None


def _is_plain_lora(config: Any) -> bool:
    if type(config) is not peft.LoraConfig:
        return False
    own, usual = dataclasses.asdict(config), dataclasses.asdict(peft.LoraConfig())
    # Some ways to initialize an adapter, such as PiSSA, also change the base model.
    has_usual_start = config.init_lora_weights in (True, False, "gaussian")
    others = own.keys() - _HARMLESS_SETTINGS
    return has_usual_start and all((own[key] or None) == (usual[key] or None) for key in others)


def _find_stored_names(base: ModelFiles, fingerprint: Fingerprint) -> dict[str, str]:
    """For the model's tensors that the files have in the same shape, their names there."""
    by_parts = defaultdict(list)
    for name in base.tensors:
        by_parts[_list_parts(name)].append(name)
    found = {}
    for name, sketch in fingerprint.items():
        candidates = [name] if name in base.tensors else by_parts[_list_parts(name)]
        if len(candidates) == 1:
            info = base.tensors[candidates[0]]
            if info.dtype in FLOATS and info.shape == sketch.shape:
                found[name] = info.name
    return found


def _list_parts(name: str) -> tuple[str, ...]:
    return tuple(part for part in name.split(".") if part not in _WRAPPERS)
