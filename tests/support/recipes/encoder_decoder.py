"""Writes tiny encoder-decoder models without dropout, in the layouts of the published ones."""

import json
from pathlib import Path
from typing import Any

import tokenizers
import torch
import transformers
from safetensors.torch import load_file, save_file
from tokenizers.processors import TemplateProcessing

from fedtrain.files.older_readers import rewrite_texts
from fedtrain.recipes.sft.encoder_decoder import MODEL_TYPES

KINDS = ("flan", *MODEL_TYPES)
_COMMON = {"vocab_size": 32, "d_model": 16, "pad_token_id": 0, "eos_token_id": 2}
_T5 = {"d_kv": 8, "d_ff": 16, "num_layers": 2, "num_heads": 2, "dropout_rate": 0.0}
_BART = {"dropout": 0.0, "init_std": 0.3, "max_position_embeddings": 64} | {
    f"{part}_{name}": size
    for part in ("encoder", "decoder")
    for name, size in {"layers": 2, "attention_heads": 2, "ffn_dim": 16}.items()
}


def save_base(kind: str, folder: Path) -> None:
    torch.manual_seed(0)
    name = "t5" if kind == "flan" else kind
    sizes: dict[str, Any] = _COMMON | (_T5 if "t5" in name else _BART)
    start = 2 if kind == "bart" else 0
    config = transformers.AutoConfig.for_model(name, decoder_start_token_id=start, **sizes)
    transformers.AutoModelForSeq2SeqLM.from_config(config).save_pretrained(folder)
    tensors = {key: one.clone() for key, one in load_file(folder / "model.safetensors").items()}
    if kind == "bart":  # as in facebook/bart-large-cnn
        tensors["model.decoder.embed_tokens.weight"] = tensors.pop("model.shared.weight")
    if kind == "flan":
        tensors["lm_head.weight"] = torch.randn(32, 16) / 4
        settings = json.loads((folder / "config.json").read_text())
        settings.pop("scale_decoder_outputs", None)
        (folder / "config.json").write_text(json.dumps(settings | {"tie_word_embeddings": False}))
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    _save_tokenizer("<s> $A </s>" if kind == "bart" else "$A </s>", folder)


def _save_tokenizer(template: str, folder: Path) -> None:
    words = ["<pad>", "<s>", "</s>", "<unk>", *(f"w{n}" for n in range(4, 32))]
    numbers = {word: number for number, word in enumerate(words)}
    core = tokenizers.Tokenizer(tokenizers.models.WordLevel(numbers, "<unk>"))
    core.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    core.post_processor = TemplateProcessing(template, special_tokens=[("<s>", 1), ("</s>", 2)])
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=core,
        pad_token="<pad>",
        eos_token="</s>",
        unk_token="<unk>",
        bos_token="<s>",
    ).save_pretrained(folder)
    # A merge copies these files, and the published ones are from Transformers 4.
    texts = {file.name: file.read_text() for file in folder.glob("tokenizer*.json")}
    for name, text in rewrite_texts(texts).items():
        (folder / name).write_text(text)
