"""Chooses the class of Transformers as which SFT loads the base model.

For Qwen3.5 and Llama 4, `AutoModelForCausalLM` loads only the text model, whose layers have other
names than those of the class that the checkpoint declares. Servers load the declared class, and
would not find the layers of such an adapter.
"""

from collections.abc import Collection
from typing import Any

from transformers import AutoModelForCausalLM, AutoModelForImageTextToText, AutoModelForSeq2SeqLM
from transformers.models.auto.modeling_auto import (
    MODEL_FOR_CAUSAL_LM_MAPPING_NAMES,
    MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING_NAMES,
)

from fedtrain.recipes.training.context import TaskContext


def choose_class(config: Any, trained: Collection[object]) -> Any:
    """The auto class for the base model that has `config`.

    Args:
        trained: The result of `list_trained_classes`.
    """
    if config.is_encoder_decoder:
        return AutoModelForSeq2SeqLM
    multimodal = MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING_NAMES.get(config.model_type)
    if multimodal is None or multimodal not in (config.architectures or ()):
        return AutoModelForCausalLM
    text_only = MODEL_FOR_CAUSAL_LM_MAPPING_NAMES.get(config.model_type)
    # A new training may continue a model that an earlier version has trained as the text model.
    if text_only and text_only in trained:
        return AutoModelForCausalLM
    return AutoModelForImageTextToText


def list_trained_classes(context: TaskContext) -> list[object]:
    """The names of the classes as which the global model or the exported adapter was trained."""
    names = context.read_trained_config().get("architectures")
    return names if isinstance(names, list) else []
