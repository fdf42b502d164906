"""Builds a tiny checkpoint with random weights for a row of `generate.model_families`."""

import copy

import torch
import transformers

from generate.model_families import SIZES, Family
from tests.support.models.published import use_published_names
from tests.support.models.quantized import quantize_files
from tests.support.recipes import encoder_decoder
from tests.support.recipes.templates import CHATML, a_chat_tokenizer

_TOKENS = {"pad_token_id": 0, "bos_token_id": 258, "eos_token_id": 257}


def save_family(family: Family, folder) -> None:
    kind = getattr(transformers, family.architecture)
    for file in folder.glob("*"):
        file.unlink()
    if kind.config_class.model_type in encoder_decoder.KINDS:
        encoder_decoder.save_base(kind.config_class.model_type, folder)
        return
    text = {**SIZES, **_TOKENS, "initializer_range": 0.3, **copy.deepcopy(family.sizes)}
    parts = text if family.vision is None else {"text_config": text}
    if family.vision is not None:
        parts["vision_config"] = dict(family.vision)
        if "tie_word_embeddings" in text:
            parts["tie_word_embeddings"] = text["tie_word_embeddings"]
    torch.manual_seed(0)
    kind(kind.config_class(**parts)).bfloat16().save_pretrained(folder)
    use_published_names(folder)
    if family.quantization is not None:
        quantize_files(folder, family.quantization)
    # Transformers rebuilds the tokenizers of some families, and only one of bytes survives that.
    a_chat_tokenizer(CHATML).save_pretrained(folder)
