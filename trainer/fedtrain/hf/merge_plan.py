"""Decides whether an adapter can be merged straight into its base model's files.

That takes plain LoRA on linear layers, with or without trained token rows, and files that hold each
frozen tensor as the model does, except that they may have a tensor for each expert where the model
stacks them. The adapter's fingerprint of its base model lists those tensors, so none is loaded.
"""

import copy
import dataclasses
import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
import peft
import torch
import transformers

from fedtrain.files import codecs
from fedtrain.files.base_fingerprint import Fingerprint, Sketch, choose_positions, make_sketch
from fedtrain.files.modelfiles import ModelFiles

FLOATS = ("F32", "F16", "BF16")
_PREFIX, _SUFFIXES = "base_model.model.", (".lora_A.weight", ".lora_B.weight")
_ROWS_SUFFIX = ".token_adapter.trainable_tokens_delta"
"""Despite its name, this tensor replaces the rows of `trainable_token_indices`."""
_HARMLESS_SETTINGS = {
    *("r", "lora_alpha", "use_rslora", "lora_dropout", "target_modules", "exclude_modules"),
    *("layers_to_transform", "layers_pattern", "init_lora_weights", "inference_mode"),
    *("task_type", "auto_mapping", "base_model_name_or_path", "revision", "peft_version"),
    "trainable_token_indices",
}
"""Any other setting of PEFT, now or in future, may change what a layer computes."""
_WRAPPERS = {"model", "transformer", "language_model", "vision_model"}
"""The parts of a tensor's name that Transformers adds, drops or moves when it loads a file."""
_RENAMED = {"block_sparse_moe": "mlp"}
_EXPERT_LAYERS: dict[str, list[tuple[str, ...]]] = {
    "gate_up_proj": [("gate_proj", "up_proj"), ("w1", "w3")],
    "down_proj": [("down_proj",), ("w2",)],
}
"""For each stack of experts, what files may call the layers that make up one expert's rows."""


class NeedsWholeModel(Exception):
    """The merge cannot work in blocks. The message says why, as a clause to follow "because"."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MergePlan:
    """What to do with the tensors of the files, by their names there.

    Attributes:
        factors: The names of A and B in the adapter.
        scale: The factor of B·A.
        rows: The name of the trained token rows in the adapter, and the rows that they replace.
        quantized: The tensors that the training has rounded to 4 bits.
        sketches: The fingerprint of each frozen tensor, by its name in the model.
        sources: For the same names, the equally large tensors of the files that make up each.
    """

    factors: Mapping[str, tuple[str, str]]
    scale: float
    rows: Mapping[str, tuple[str, list[int]]]
    quantized: frozenset[str]
    sketches: Mapping[str, Sketch]
    sources: Mapping[str, list[str]]


def plan_merge(
    config: Any, settings: Any, adapter: ModelFiles, base: ModelFiles, fingerprint: Fingerprint
) -> MergePlan:
    """The plan for an adapter with the PEFT settings `config`, whose base model has the config
    `settings`. Raises NeedsWholeModel."""
    if not fingerprint:
        raise NeedsWholeModel("the adapter has no fingerprint of its base model")
    sources = _find_sources(base, fingerprint)
    twins = defaultdict(list)
    for name, sketch in fingerprint.items():
        twins[sketch].append(name)
    for names in twins.values():
        if sources.keys().isdisjoint(names):  # Of tied tensors, the files need only one.
            raise NeedsWholeModel(f"the base model's files do not store {names[0]!r} as it is used")
    factors = {}
    rows: dict[str, tuple[str, list[int]]] = {}
    for name in adapter.tensors:
        if name.endswith(_ROWS_SUFFIX):
            layer = name.removeprefix(_PREFIX).removesuffix(_ROWS_SUFFIX)
            tokens = _find_tokens(config, layer, adapter.tensors[name].shape, fingerprint)
            stored = sources.keys() & _list_sharing(settings, layer, fingerprint)
            if not stored:
                raise NeedsWholeModel(f"the base model's files do not store {layer!r}")
            rows |= {sources[weight][0]: (name, tokens) for weight in stored}
            continue
        layer = name.removeprefix(_PREFIX).removesuffix(_SUFFIXES[0]).removesuffix(_SUFFIXES[1])
        a, b = (f"{_PREFIX}{layer}{suffix}" for suffix in _SUFFIXES)
        weight = f"{layer}.weight"
        if weight not in sources or not {a, b} <= adapter.tensors.keys():
            raise NeedsWholeModel(f"{name!r} is not a LoRA factor of a layer in the files")
        shape = fingerprint[weight].shape
        shapes = adapter.tensors[b].shape, adapter.tensors[a].shape
        fits = len(shape) == 2 and shapes == ((shape[0], config.r), (config.r, shape[1]))
        if not fits or len(twins[fingerprint[weight]]) > 1:
            raise NeedsWholeModel(f"{layer!r} is not a linear layer with a weight of its own")
        factors[sources[weight][0]] = a, b
    return MergePlan(
        factors=factors,
        scale=config.lora_alpha / (math.sqrt(config.r) if config.use_rslora else config.r),
        rows=rows,
        quantized=frozenset(sources[name][0] for name in sources if fingerprint[name].quantized),
        sketches={name: fingerprint[name] for name in sources},
        sources=sources,
    )


def find_different(base: ModelFiles, plan: MergePlan) -> str | None:
    """The first frozen tensor for which the files have other values than the training had."""
    for name, expected in sorted(plan.sketches.items()):
        sources, values = plan.sources[name], []
        positions = choose_positions(expected.shape)
        for position in positions.tolist():
            index, at = divmod(position, base.tensors[sources[0]].count)
            values.append(codecs.to_fp32(base.read(sources[index], at, at + 1)))
        sample = np.concatenate(values).astype(float)
        if sources[0] in plan.rows:  # A fingerprint counts the replaced rows as zero.
            _, tokens = plan.rows[sources[0]]
            sample[np.isin(positions // expected.shape[1], tokens)] = 0
        if not make_sketch(expected.shape, sample).matches(expected):
            return name
    return None


def require_plain_lora(config: Any) -> None:
    """Raise NeedsWholeModel unless the adapter only adds B·A to weights, or replaces rows."""
    if type(config) is not peft.LoraConfig:
        raise NeedsWholeModel(f"the adapter is of type {config.peft_type.value}")
    own, usual = dataclasses.asdict(config), dataclasses.asdict(peft.LoraConfig())
    # Some ways to initialize an adapter, such as PiSSA, also change the base model.
    if config.init_lora_weights not in (True, False, "gaussian"):
        raise NeedsWholeModel(f"the adapter was initialized with {config.init_lora_weights}")
    for key in sorted(own.keys() - _HARMLESS_SETTINGS):
        if (own[key] or None) != (usual[key] or None):
            raise NeedsWholeModel(f"the adapter sets {key}")


def _find_tokens(
    config: Any, layer: str, shape: tuple[int, ...], fingerprint: Fingerprint
) -> list[int]:
    """The rows of `layer` that a trained tensor of this shape replaces."""
    given = config.trainable_token_indices
    by_suffix = given if isinstance(given, dict) else {layer: given or []}
    found = [tokens for suffix, tokens in by_suffix.items() if layer.endswith(suffix)]
    sketch = fingerprint.get(f"{layer}.weight")
    if len(found) == 1 and sketch is not None and not sketch.quantized:
        tokens = list(found[0])
        are_rows = all(0 <= token < sketch.shape[0] for token in tokens)
        if are_rows and shape == (len(tokens), *sketch.shape[1:]):
            return tokens
    raise NeedsWholeModel(f"the trained rows of {layer!r} are not rows of an unquantized weight")


def _list_sharing(settings: Any, layer: str, fingerprint: Fingerprint) -> list[str]:
    """The weights that get the trained rows of `layer`: its own, and those tied to it.

    Equal values do not prove a tie, so this asks a model that is built without weights.
    """
    kind = getattr(transformers, (settings.architectures or [""])[0], None)
    if kind is None:
        raise NeedsWholeModel("Transformers has no class for the base model")
    with torch.device("meta"):
        model = kind(copy.deepcopy(settings))
    own, weights = f"{layer}.weight", dict(model.named_parameters(remove_duplicate=False))
    if own not in weights:
        raise NeedsWholeModel(f"the base model has no layer {layer!r}")
    names = [name for name, weight in weights.items() if weight is weights[own]]
    # PEFT passes on only the rows of the input embeddings, and only if the top-level config ties.
    is_input = model.get_submodule(layer) is model.get_input_embeddings()
    is_passed_on = is_input and getattr(settings, "tie_word_embeddings", False)
    are_equal = all(fingerprint.get(name) == fingerprint[own] for name in names)
    if len(names) > 1 and not (is_passed_on and are_equal):
        raise NeedsWholeModel(f"{layer!r} is tied to a layer that does not share its trained rows")
    return names


def _find_sources(base: ModelFiles, fingerprint: Fingerprint) -> dict[str, list[str]]:
    """For the model's tensors that the files have, the names of their pieces there, in order."""
    by_parts = defaultdict(list)
    for name in base.tensors:
        by_parts[_list_parts(name)].append(name)

    def find(name: str, shape: tuple[int, ...]) -> str | None:
        candidates = [name] if name in base.tensors else by_parts[_list_parts(name)]
        if len(candidates) != 1:
            return None
        info = base.tensors[candidates[0]]
        return info.name if info.dtype in FLOATS and info.shape == shape else None

    found = {}
    for name, sketch in fingerprint.items():
        for pieces, shape in _list_layouts(name, sketch):
            stored = list(filter(None, (find(piece, shape) for piece in pieces)))
            if len(stored) == len(pieces):
                found[name] = stored
                break
    return found


def _list_layouts(name: str, sketch: Sketch) -> Iterator[tuple[list[str], tuple[int, ...]]]:
    """The ways in which files may store a tensor: the names of its pieces, and their shape."""
    yield [name], sketch.shape
    if len(sketch.shape) != 3 or sketch.quantized:
        return
    owner, _, stack = name.rpartition(".")
    experts, rows, columns = sketch.shape
    for layers in _EXPERT_LAYERS.get(stack, []):
        pieces = [f"{owner}.{at}.{layer}.weight" for at in range(experts) for layer in layers]
        yield pieces, (rows // len(layers), columns)


def _list_parts(name: str) -> tuple[str, ...]:
    return tuple(_RENAMED.get(part, part) for part in name.split(".") if part not in _WRAPPERS)
