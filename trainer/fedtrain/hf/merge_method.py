"""Decides whether a merge works in blocks or loads the whole model, and estimates its memory.

The merge and its check before round 1 both ask here, so they cannot disagree.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import peft
import transformers

from fedtrain.common import file_status, installation
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import SCHEMA_FILE
from fedtrain.files import base_fingerprint
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.modelfiles import open_model
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import read_text
from fedtrain.hf.merge_plan import MergePlan, NeedsWholeModel, plan_merge, require_plain_lora

_BLOCKS_BYTES = 200 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class MergeMethod:
    """How a merge will work.

    Attributes:
        plan: The plan for a merge in blocks, or None if the merge loads the whole model.
        reason: Why it loads the whole model.
        memory: The bytes that it takes beside the libraries, or None if the size is unknown.
    """

    plan: MergePlan | None = None
    reason: str = ""
    memory: int | None

    def describe_loading(self) -> str:
        if self.memory is None:
            size = "4 bytes of memory for each parameter"
        else:
            size = f"{format_bytes(self.memory)} of memory"
        what = f"the merge loads the whole model, because {self.reason}"
        return f"{what}; that takes about {size} beside the libraries"


def choose_method(model: Path, weights: Path | None) -> MergeMethod:
    """The method for the global model in the folder `model`.

    `weights` is the folder with the safetensors files of its base model, or None if there is none,
    or `model` if that is whole. Raises ValueError if the training's quantization is not repeatable.
    """
    try:
        return MergeMethod(plan=_plan_blocks(model, weights), memory=_BLOCKS_BYTES)
    except NeedsWholeModel as obstacle:
        memory = None if weights is None else _estimate_loading(weights)
        return MergeMethod(reason=str(obstacle), memory=memory)


def _plan_blocks(model: Path, weights: Path | None) -> MergePlan:
    if not file_status.exists(model / CONFIG_FILE):
        raise NeedsWholeModel("it has no adapter, so Transformers saves it again")
    config = peft.PeftConfig.from_pretrained(str(model))
    require_plain_lora(config)
    if weights is None:
        raise NeedsWholeModel("no safetensors files of the base model were found")
    if not file_status.exists(model / BASE_CONFIG_FILE):
        raise NeedsWholeModel(f"the adapter has no {BASE_CONFIG_FILE}")
    declared = transformers.AutoConfig.from_pretrained(weights, trust_remote_code=False)
    settings, recorded = read_trained_config(model)
    if settings.architectures != declared.architectures:
        raise NeedsWholeModel("it was trained as another class than the base model's config names")
    if settings.is_encoder_decoder:
        raise NeedsWholeModel("it is an encoder-decoder model")
    if getattr(declared, "quantization_config", None) is not None:
        raise NeedsWholeModel("the base model's files are quantized")
    quantization = read_quantization(recorded)
    if quantization is not None and not quantization.load_in_4bit:
        raise NeedsWholeModel("the adapter was trained on 8-bit weights")
    schema = read_text(model / SCHEMA_FILE)
    if any(tensor.aliases for tensor in Schema.from_json(schema).tensors):
        raise NeedsWholeModel("several layers share a tensor of the adapter")
    with open_model(weights, links=True) as base, open_model(model) as adapter:
        fingerprint = base_fingerprint.read_from_schema(schema) or {}
        plan = plan_merge(config, settings, adapter, base, fingerprint)
    if bool(plan.quantized) != (quantization is not None):
        raise NeedsWholeModel("the adapter does not record which weights were quantized, or how")
    return plan


def _estimate_loading(weights: Path) -> int:
    """The bytes of the model in fp32, and of the copy of its experts that saving unstacks."""
    size = 0
    with open_model(weights, links=True) as files:
        for name, info in files.tensors.items():
            parameters = 2 * info.count if info.dtype == "U8" else info.count  # 4 bits for each
            size += parameters * (8 if ".experts." in name else 4)
    return size


def read_trained_config(adapter: Path) -> tuple[Any, dict[str, Any] | None]:
    """The base model's config as the script changed it, and apart from that its quantization."""
    # Transformers has its own way to write an infinite number, as Mamba's configs have one.
    trained, _ = transformers.PreTrainedConfig.get_config_dict(adapter / BASE_CONFIG_FILE)
    recorded = trained.pop("quantization_config", None)
    trained.pop("use_cache", None)  # Training turns it off, which makes generating slow.
    return transformers.CONFIG_MAPPING[trained["model_type"]].from_dict(trained), recorded


def read_quantization(recorded: dict[str, Any] | None) -> Any:
    """The training's BitsAndBytesConfig, or None. Raises ValueError if it cannot be repeated."""
    if recorded is None:
        return None
    if (method := recorded.get("quant_method")) != "bitsandbytes":
        raise ValueError(
            f"the adapter was trained on weights quantized with {method}, which the merge cannot "
            "reproduce; export the adapter without --merge"
        )
    if missing := installation.describe_missing("an adapter for 4-bit weights", "bitsandbytes"):
        raise ValueError(missing)
    return transformers.BitsAndBytesConfig.from_dict(recorded)  # type: ignore[no-untyped-call]
