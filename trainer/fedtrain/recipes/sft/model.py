"""Loads the base model in the dtype that suits the hardware, and adds LoRA."""

import os
from pathlib import Path
from typing import Any

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer, BitsAndBytesConfig
from transformers.models.auto.modeling_auto import MODEL_FOR_MASKED_LM_MAPPING_NAMES

from fedtrain.errors import ContractError
from fedtrain.recipes.sft.settings import Tuning

_NO_CODE: dict[str, Any] = {"trust_remote_code": False, "local_files_only": True}


def has_fast_bf16() -> bool:
    """Whether the device computes in bfloat16 natively; emulating it is slower than float32."""
    if torch.cuda.is_available():
        return bool(torch.cuda.is_bf16_supported(including_emulation=False))
    uses_avx512 = torch.backends.cpu.get_cpu_capability() == "AVX512"
    return uses_avx512 and torch.cpu._is_avx512_bf16_supported()


def load_model(folder: Path, tuning: Tuning, *, rank: int | None, bf16: bool) -> tuple[Any, Any]:
    """Load the model and its tokenizer, without running code or unpickling files from `folder`.

    Args:
        rank: The rank of LoRA, or None to train all weights.
        bf16: Whether to keep frozen weights in bfloat16. Trained weights are always float32,
            because bfloat16 would round small steps away.

    Raises:
        ContractError: The folder holds no complete causal language model (ModelUnsupported), or
            the model does not fit `tuning` (BadParameter).
    """
    dtype = torch.bfloat16 if bf16 and rank is not None else torch.float32
    options = _NO_CODE | (_build_4bit_options(dtype) if tuning.quantization else {})
    try:
        loaded: Any = AutoModelForCausalLM.from_pretrained(
            folder, dtype=dtype, use_safetensors=True, output_loading_info=True, **options
        )
        tokenizer = AutoTokenizer.from_pretrained(folder, **_NO_CODE)
    except (OSError, ValueError) as error:
        raise _unsupported(f"cannot be loaded ({str(error).partition(chr(10))[0]})") from error
    model, report = loaded
    config = model.config
    if config.model_type in MODEL_FOR_MASKED_LM_MAPPING_NAMES and not getattr(
        config, "is_decoder", False
    ):
        raise _unsupported(
            f"is a {config.model_type} encoder, which sees the tokens it should predict"
        )
    if report["missing_keys"]:
        raise _unsupported(f"has no weights for {min(report['missing_keys'])}")
    _keep_4bit_layout(model)
    if tuning.gradient_checkpointing:
        _enable_checkpointing(model)
    return (model if rank is None else _add_lora(model, tuning, rank)), tokenizer


def limit_length(model: Any, max_length: int) -> int:
    """`max_length`, or the length of the model's context if that is shorter."""
    context = getattr(model.config.get_text_config(), "max_position_embeddings", None)
    return min(max_length, context) if isinstance(context, int) and context > 0 else max_length


def count_vocabulary(model: Any) -> int:
    """The number of tokens that the model can both read and predict."""
    embeddings: int = model.get_input_embeddings().weight.shape[0]
    return min(embeddings, getattr(model.get_output_embeddings(), "out_features", embeddings))


def _build_4bit_options(dtype: torch.dtype) -> dict[str, Any]:
    """The arguments of `from_pretrained` for QLoRA (Dettmers et al. 2023)."""
    config = BitsAndBytesConfig(  # type: ignore[no-untyped-call]
        load_in_4bit=True,
        bnb_4bit_quant_type="nf4",
        bnb_4bit_use_double_quant=True,
        bnb_4bit_compute_dtype=dtype,
    )
    device = int(os.environ.get("LOCAL_RANK", "0")) if torch.cuda.is_available() else "cpu"
    return {"quantization_config": config, "device_map": {"": device}}


def _keep_4bit_layout(model: Any) -> None:
    """Keep bitsandbytes from repacking its weights for inference on CPUs with bfloat16.

    It does that in the first evaluation, and afterwards can neither train nor decode them.
    """
    for module in model.modules():
        if hasattr(module, "support_avx512bf16_for_cpu"):
            module.support_avx512bf16_for_cpu = False


def _enable_checkpointing(model: Any) -> None:
    if not model.supports_gradient_checkpointing:
        message = f"gradientCheckpointing: {type(model).__name__} does not support it; remove it"
        raise ContractError("BadParameter", message)
    # Older versions of Transformers have only the second name, which newer ones deprecate.
    enable = getattr(model, "activation_checkpointing_enable", None)
    (enable or model.gradient_checkpointing_enable)({"use_reentrant": False})


def _add_lora(model: Any, tuning: Tuning, rank: int) -> Any:
    names = [f".{name}" for name, _ in model.named_modules()]
    targets: Any = list(tuning.target_modules)
    if targets in ([], ["all-linear"]):
        targets = "all-linear"
    else:
        # PEFT ignores a misspelled name as long as another one matches.
        for target in targets:
            if not any(name.endswith(f".{target}") for name in names):
                message = f"targetModules: the base model has no module {target!r}; remove it"
                raise ContractError("BadParameter", message)
    alpha: Any = tuning.lora_alpha or 2 * rank
    config = LoraConfig(r=rank, lora_alpha=alpha, target_modules=targets, task_type="CAUSAL_LM")
    return get_peft_model(model, config)


def _unsupported(problem: str) -> ContractError:
    return ContractError(
        "ModelUnsupported",
        f"model.base {problem}; the recipe needs a causal language model in safetensors files, "
        "with a tokenizer, that Transformers can load without the model's own code",
    )
