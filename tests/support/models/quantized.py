"""Writes tiny checkpoints whose files hold quantized weights."""

import json

import torch
from safetensors.torch import load_file, save_file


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
    tensors = {n: one.clone() for n, one in load_file(folder / "model.safetensors").items()}
    for name in list(tensors):
        if experts and name.endswith(("gate_up_proj", "down_proj")):
            count, _, width = tensors.pop(name).shape
            tensors[f"{name}_blocks"] = torch.randint(256, (count, width, 2, 16), dtype=torch.uint8)
            tensors[f"{name}_scales"] = torch.full((count, width, 2), 120, dtype=torch.uint8)
        elif not experts and name.endswith("_proj.weight"):
            tensors[name] = (tensors[name] * 64).to(torch.float8_e4m3fn)
            tensors[f"{name}_scale_inv"] = torch.full((2, 2), 1 / 64)
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    config = json.loads((folder / "config.json").read_text())
    config["quantization_config"] = {"quant_method": method}
    config["quantization_config"] |= {} if experts else {"weight_block_size": [32, 32]}
    return (folder / "config.json").write_text(json.dumps(config))
