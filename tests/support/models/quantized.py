"""Writes tiny checkpoints whose files hold quantized weights."""

import json
import re

import torch
from safetensors.torch import load_file, save_file

_TEXT_PROJECTION = re.compile(r"(?!.*vision_tower).*\.layers\..*_proj\w*\.weight")


def a_quantized_checkpoint(folder, method, vocabulary=11):
    """A checkpoint whose files hold quantized weights."""
    from transformers import AutoConfig, AutoModelForCausalLM, BitsAndBytesConfig

    sizes = {"vocab_size": vocabulary, "hidden_size": 64, "intermediate_size": 64}
    sizes |= {"num_hidden_layers": 1}
    sizes |= {"num_attention_heads": 2, "num_key_value_heads": 2, "head_dim": 32}
    experts = {"num_local_experts": 2, "num_experts_per_tok": 1} if method == "mxfp4" else {}
    config = AutoConfig.for_model("gpt_oss" if experts else "llama", **sizes, **experts)
    torch.manual_seed(0)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    if method == "bitsandbytes":
        four_bits = BitsAndBytesConfig(load_in_4bit=True)
        model = AutoModelForCausalLM.from_pretrained(folder, quantization_config=four_bits)
        return model.save_pretrained(folder)
    blocks = {} if experts else {"weight_block_size": [32, 32]}
    return quantize_files(folder, {"quant_method": method} | blocks)


def quantize_files(folder, settings):
    """Rewrite a checkpoint in FP8 or MXFP4, as its `quantization_config` says."""
    tensors = {}
    for name, weight in load_file(folder / "model.safetensors").items():
        if settings["quant_method"] == "mxfp4" and name.endswith(("gate_up_proj", "down_proj")):
            tensors |= _draw_mxfp4(name, weight)
        elif settings["quant_method"] == "fp8" and _TEXT_PROJECTION.fullmatch(name):
            tensors |= _round_to_fp8(name, weight, settings)
        else:
            tensors[name] = weight.clone()
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    config = json.loads((folder / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | {"quantization_config": settings}))


def _draw_mxfp4(name, weight):
    """Random experts, in blocks of 32 weights with two in each byte."""
    experts, inputs, outputs = weight.shape
    blocks = (experts, outputs, inputs // 32)
    return {
        f"{name}_blocks": torch.randint(256, (*blocks, 16), dtype=torch.uint8),
        f"{name}_scales": torch.full(blocks, 120, dtype=torch.uint8),
    }


def _round_to_fp8(name, weight, settings):
    scale = torch.tensor(1 / 64)
    if block := settings["weight_block_size"]:
        scale = scale.repeat(weight.shape[0] // block[0], weight.shape[1] // block[1])
    tensors = {name: (weight * 64).to(torch.float8_e4m3fn), f"{name}_scale_inv": scale}
    if settings.get("activation_scheme") == "static":
        tensors[name.replace(".weight", ".activation_scale")] = torch.tensor(1.0)
    return tensors
