"""The families of language models that SFT is tested with, and their page in the manual.

`tests/recipes/test_model_families.py` builds a tiny model of each row, and follows it from loading
to merging. To add a family, add a row with the structure and the file format of its published
config.json, which means each kind of layer, head and scaling, and run that test.
`test_image_families.py` tests
the rows of `WITH_IMAGES`, whose models `tests/support/recipes/vision_families.py` builds.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

SIZES: Mapping[str, Any] = {
    "vocab_size": 272,
    "hidden_size": 16,
    "intermediate_size": 16,
    "num_hidden_layers": 2,
    "num_attention_heads": 2,
    "num_key_value_heads": 1,
    "head_dim": 8,
}
"""The settings of every tiny language model."""


@dataclass(frozen=True, slots=True)
class Family:
    """A row of the table.

    Args:
        architecture: The class that the family's checkpoints declare.
        sizes: What the tiny language model needs besides `SIZES`.
        vision: The config of its vision tower, if it has one.
        quantization: The `quantization_config` of its files, which are otherwise in bfloat16.
        is_quick: Whether its tests lack the mark `release`.
    """

    name: str
    architecture: str
    sizes: Mapping[str, Any] = field(default_factory=dict)
    vision: Mapping[str, Any] | None = None
    quantization: Mapping[str, Any] | None = None
    is_quick: bool = False


_FP8_BLOCKS = {"quant_method": "fp8", "activation_scheme": "dynamic", "weight_block_size": [8, 8]}
_FP8_TENSORS = {"quant_method": "fp8", "activation_scheme": "static", "weight_block_size": None}
_MXFP4 = {"quant_method": "mxfp4"}

_TIED = {"tie_word_embeddings": True}
_WIDE_HEADS = {"head_dim": 16}
"""Heads that together are wider than the hidden states."""
_WINDOW = {"sliding_window": 5}
_LOCAL_AND_GLOBAL = _WINDOW | {"layer_types": ["sliding_attention", "full_attention"]}
_EXPERTS = {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 16}
_EXPERTS |= {"norm_topk_prob": True}
_LOCAL_EXPERTS = {"num_local_experts": 4, "num_experts_per_tok": 2}
_DELTA_NET = _WIDE_HEADS | {
    "layer_types": ["linear_attention", "full_attention"],
    "linear_key_head_dim": 8,
    "linear_value_head_dim": 8,
    "linear_num_key_heads": 1,
    "linear_num_value_heads": 2,
}
_MAMBA = {"mamba_n_heads": 4, "mamba_d_head": 8, "mamba_d_state": 8, "mamba_chunk_size": 8}
_SECTIONS = {"rope_type": "default", "rope_theta": 1e4, "mrope_section": [2, 1, 1]}
_PARTIAL_SECTIONS = _SECTIONS | {"mrope_section": [1, 1, 0], "partial_rotary_factor": 0.25}
_SMALL_VISION = {"hidden_size": 16, "intermediate_size": 16}
_VISION = _SMALL_VISION | {"num_hidden_layers": 1, "num_attention_heads": 2}
_PATCHES = _VISION | {"image_size": 16, "patch_size": 8}
_QWEN_VISION = _SMALL_VISION | {"depth": 1, "num_heads": 2, "out_hidden_size": 16}
_LLAMA3 = {
    "max_position_embeddings": 131072,
    "rope_parameters": {
        "rope_type": "llama3",
        "rope_theta": 5e5,
        "factor": 8.0,
        "low_freq_factor": 1.0,
        "high_freq_factor": 4.0,
        "original_max_position_embeddings": 8192,
    },
}
_LLAMA4 = {
    "intermediate_size_mlp": 16,
    "num_local_experts": 4,
    "interleave_moe_layer_step": 2,
    "no_rope_layer_interval": 2,
}
_LLAMA4_VISION = _PATCHES | dict.fromkeys(
    ("vision_output_dim", "projector_input_dim", "projector_output_dim"), 16
)
_GEMMA3 = _LOCAL_AND_GLOBAL | _WIDE_HEADS | {"query_pre_attn_scalar": 16}
_GEMMA3_SCALED = _GEMMA3 | {"rope_scaling": {"rope_type": "linear", "factor": 8.0}}
_GEMMA4 = _LOCAL_AND_GLOBAL | {"global_head_dim": 16, "final_logit_softcapping": 30.0}
_GEMMA4_E2B = _GEMMA4 | {
    "num_hidden_layers": 4,
    "layer_types": ["sliding_attention", "full_attention"] * 2,
    "num_kv_shared_layers": 2,
    "use_double_wide_mlp": True,
    "vocab_size_per_layer_input": 272,
    "hidden_size_per_layer_input": 8,
}
_GEMMA4_26B = _GEMMA4 | {
    "num_key_value_heads": 2,
    "num_global_key_value_heads": 1,
    "attention_k_eq_v": True,
    "enable_moe_block": True,
    "num_experts": 4,
    "top_k_experts": 2,
    "moe_intermediate_size": 16,
    "hidden_size_per_layer_input": 0,
    "use_bidirectional_attention": "vision",
}
_PHI3 = {"num_key_value_heads": 2}
_GPT_OSS = _LOCAL_EXPERTS | _LOCAL_AND_GLOBAL | {"hidden_size": 32, "intermediate_size": 32}
"""A block of MXFP4 has 32 weights."""
_DEEPSEEK = {
    "num_key_value_heads": 2,
    "n_routed_experts": 4,
    "num_experts_per_tok": 2,
    "moe_intermediate_size": 16,
    "n_group": 2,
    "topk_group": 1,
    "first_k_dense_replace": 1,
    "kv_lora_rank": 8,
    "q_lora_rank": 8,
    "qk_rope_head_dim": 8,
    "qk_nope_head_dim": 8,
    "v_head_dim": 8,
    "max_position_embeddings": 163840,
    "rope_parameters": {
        "rope_type": "yarn",
        "rope_theta": 1e4,
        "factor": 40.0,
        "mscale": 1.0,
        "mscale_all_dim": 1.0,
        "original_max_position_embeddings": 4096,
    },
}
_GRANITE = {
    "layer_types": ["mamba", "attention"],
    "shared_intermediate_size": 16,
    "embedding_multiplier": 1.5,  # With the published 12, random weights only echo the prompt.
    "residual_multiplier": 0.22,
    "attention_multiplier": 0.125,
    "logits_scaling": 8.0,
}
_FALCON = {
    "mamba_d_ssm": 32,
    "embedding_multiplier": 5.66,
    "lm_head_multiplier": 0.039,
    "key_multiplier": 0.39,
    "attention_out_multiplier": 0.94,
    "mlp_multipliers": [0.88, 0.59],
    "ssm_in_multiplier": 1.25,
    "ssm_multipliers": [0.35, 0.25, 0.35, 0.5, 0.35],
    "ssm_out_multiplier": 0.24,
}
_NEMOTRON = {
    "num_hidden_layers": 4,
    "layers_block_type": ["mamba", "moe", "attention", "mlp"],
    "mamba_num_heads": 4,
    "mamba_head_dim": 8,
    "ssm_state_size": 8,
    "n_groups": 2,
    "chunk_size": 8,
    "n_routed_experts": 4,
    "moe_intermediate_size": 16,
    "moe_shared_expert_intermediate_size": 16,
    "routed_scaling_factor": 2.5,
}

FAMILIES = (
    Family("Llama 2 and 3, SmolLM2", "LlamaForCausalLM", _LLAMA3),
    Family("Llama 4, text only", "Llama4ForCausalLM", _LLAMA4),
    Family("Llama 4", "Llama4ForConditionalGeneration", _LLAMA4, _LLAMA4_VISION, is_quick=True),
    Family("SmolLM3", "SmolLM3ForCausalLM", {"no_rope_layer_interval": 2}),
    Family("Qwen2 and 2.5", "Qwen2ForCausalLM"),
    Family("Qwen3", "Qwen3ForCausalLM", _TIED | _WIDE_HEADS),
    Family("Qwen3-MoE", "Qwen3MoeForCausalLM", _EXPERTS | _WIDE_HEADS, quantization=_FP8_BLOCKS),
    Family(
        "Qwen3-Next",
        "Qwen3NextForCausalLM",
        _EXPERTS | _DELTA_NET | {"shared_expert_intermediate_size": 16},
    ),
    Family(
        "Qwen3-VL",
        "Qwen3VLForConditionalGeneration",
        _TIED | {"rope_parameters": _SECTIONS},
        _QWEN_VISION | {"deepstack_visual_indexes": [0]},
    ),
    Family(
        "Qwen3.5",
        "Qwen3_5ForConditionalGeneration",
        _DELTA_NET | {"rope_parameters": _PARTIAL_SECTIONS},
        _QWEN_VISION,
        is_quick=True,
    ),
    Family("Gemma 3, text only", "Gemma3ForCausalLM", _GEMMA3),
    Family("Gemma 3", "Gemma3ForConditionalGeneration", _GEMMA3_SCALED, _PATCHES),
    Family("Gemma 4, text only", "Gemma4ForCausalLM", _GEMMA4_E2B, is_quick=True),
    Family("Gemma 4", "Gemma4ForConditionalGeneration", _GEMMA4_26B, _VISION | {"head_dim": 8}),
    Family("Mistral", "MistralForCausalLM"),
    Family(
        "Mistral 3",
        "Mistral3ForConditionalGeneration",
        _TIED | _WIDE_HEADS | {"model_type": "ministral3"},
        _PATCHES | {"head_dim": 8},
        quantization=_FP8_TENSORS,
        is_quick=True,
    ),
    Family("Mixtral", "MixtralForCausalLM", _LOCAL_EXPERTS),
    Family("Phi-3", "Phi3ForCausalLM", _PHI3),
    Family("gpt-oss", "GptOssForCausalLM", _GPT_OSS, quantization=_MXFP4),
    Family("DeepSeek-V3", "DeepseekV3ForCausalLM", _DEEPSEEK, quantization=_FP8_BLOCKS),
    Family("LFM2", "Lfm2ForCausalLM", {"layer_types": ["conv", "full_attention"]}),
    Family(
        "Granite 4",
        "GraniteMoeHybridForCausalLM",
        _MAMBA | _LOCAL_EXPERTS | _TIED | _GRANITE,
        is_quick=True,
    ),
    Family("Falcon-H1", "FalconH1ForCausalLM", _MAMBA | _FALCON),
    Family("Nemotron-H", "NemotronHForCausalLM", _NEMOTRON),
    Family("Bamba", "BambaForCausalLM", _MAMBA | {"attn_layer_indices": [1]}),
    Family(
        "Mamba 2",
        "Mamba2ForCausalLM",
        {"num_heads": 4, "state_size": 8, "n_groups": 2, "chunk_size": 8},
    ),
    Family("T5 and Flan-T5", "T5ForConditionalGeneration"),
    Family("mT5", "MT5ForConditionalGeneration"),
    Family("UMT5", "UMT5ForConditionalGeneration"),
    Family("BART", "BartForConditionalGeneration", is_quick=True),
    Family("Pegasus", "PegasusForConditionalGeneration"),
)


@dataclass(frozen=True, slots=True)
class ImageFamily:
    """A family that is tested with images, where `model_type` names its tiny model."""

    name: str
    architecture: str
    model_type: str
    follows_image_size: bool = False
    is_quick: bool = False


WITH_IMAGES = (
    ImageFamily("Qwen2-VL", "Qwen2VLForConditionalGeneration", "qwen2_vl", follows_image_size=True),
    ImageFamily(
        "Qwen2.5-VL", "Qwen2_5_VLForConditionalGeneration", "qwen2_5_vl", follows_image_size=True
    ),
    ImageFamily("Qwen3-VL", "Qwen3VLForConditionalGeneration", "qwen3_vl", follows_image_size=True),
    ImageFamily("Qwen3.5", "Qwen3_5ForConditionalGeneration", "qwen3_5", follows_image_size=True),
    ImageFamily("Gemma 3", "Gemma3ForConditionalGeneration", "gemma3"),
    ImageFamily("Gemma 4", "Gemma4ForConditionalGeneration", "gemma4", is_quick=True),
    ImageFamily(
        "Mistral 3", "Mistral3ForConditionalGeneration", "mistral3", follows_image_size=True
    ),
    ImageFamily(
        "Idefics3, SmolVLM", "Idefics3ForConditionalGeneration", "idefics3", follows_image_size=True
    ),
    ImageFamily("InternVL", "InternVLForConditionalGeneration", "internvl"),
    ImageFamily("LFM2-VL", "Lfm2VlForConditionalGeneration", "lfm2_vl"),
    ImageFamily("LLaVA 1.5", "LlavaForConditionalGeneration", "llava", is_quick=True),
    ImageFamily("LLaVA-NeXT", "LlavaNextForConditionalGeneration", "llava_next"),
)

_PAGE = """\
# Language models

<!-- Generated from generate/model_families.py by `make manifests`. -->

The [recipe `SFT`](../how-to/recipe.md) is tested with these families, each as a tiny model with
random weights:

- **Text:** the model is trained with the default LoRA layers and then merged. The adapter on the
  declared class must give the logits of the merged model, and `fedtrain predict` and the model
  card's code must give its answer. The model has the kinds of layers of a published one, and its
  files are in the same format: bfloat16, FP8 or MXFP4, or float32 for an encoder-decoder.
- **Images:** a padded batch of records with no image, one and two must have the tokens and the loss
  that Transformers gives for each record alone.

| Family | Class that its checkpoints declare | Text | Images |
|---|---|---|---|
{rows}

Other causal language models usually work too, if Transformers loads them from safetensors files
without their own code. A multimodal model gets images only with
[`recipe.images`](../how-to/recipe.md#train-on-images), and keeps its vision tower unchanged.
It is loaded as its declared class, so that a server finds the adapter's layers.
To run a multimodal Llama 4 outside fedtrain, you need Transformers 5.24.1 or later.

A training on images first compares made-up prompts with those of the model's processor, and refuses
the model if their tokens differ, as for LLaVA-OneVision. PaliGemma and Llama 3.2 Vision are refused
too. SmolVLM2 needs the package `num2words`, which you have to add to the trainer's image.
"""


def files() -> dict[str, str]:
    with_text = {one.architecture: one.name for one in FAMILIES}
    names = with_text | {one.architecture: one.name for one in WITH_IMAGES}
    images = {
        one.architecture: "tested" if one.follows_image_size else "tested; ignores `imageSize`"
        for one in WITH_IMAGES
    }
    rows = []
    for architecture, name in names.items():
        text = "tested" if architecture in with_text else ""
        rows.append(f"| {name} | `{architecture}` | {text} | {images.get(architecture, '')} |")
    return {"docs/reference/models.md": _PAGE.format(rows="\n".join(rows))}
