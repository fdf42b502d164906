"""Writes a checkpoint of any size as sparse files, which take no room on the disk."""

import json
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tokenizers
import torch
import transformers

_FILE_SIZE = 4 * 10**9


def write_checkpoint(config: Mapping[str, Any], folder: Path, dtype: torch.dtype) -> None:
    """Write a model whose weights are all zero, and a tokenizer for the words w3 to w31.

    Use the `dtype` that the model will be loaded in, because a conversion would fill the memory.
    """
    parsed = transformers.AutoConfig.for_model(**config)
    is_encoder = type(parsed) in transformers.MODEL_FOR_MASKED_LM_MAPPING
    kind: Any = transformers.AutoModel if is_encoder else transformers.AutoModelForCausalLM
    if parsed.is_encoder_decoder:
        kind = transformers.AutoModelForSeq2SeqLM
    with torch.device("meta"):
        model = kind.from_config(parsed)
    parsed.save_pretrained(folder)
    files: list[dict[str, Any]] = [{}]
    end = 0
    for name, weight in model.named_parameters():
        if end > _FILE_SIZE:
            files.append({})
            end = 0
        start, end = end, end + weight.numel() * dtype.itemsize
        files[-1][name] = {
            "dtype": "BF16" if dtype == torch.bfloat16 else "F32",
            "shape": list(weight.shape),
            "data_offsets": [start, end],
        }
    index: dict[str, str] = {}
    for number, header in enumerate(files):
        _write_sparse(folder / f"{number}.safetensors", header)
        index |= dict.fromkeys(header, f"{number}.safetensors")
    text = json.dumps({"metadata": {}, "weight_map": index})
    (folder / "model.safetensors.index.json").write_text(text)
    write_tokenizer(folder)


def _write_sparse(path: Path, header: Mapping[str, Any]) -> None:
    text = json.dumps(header).encode()
    text += b" " * (-(len(text) + 8) % 64)
    with path.open("wb") as file:
        file.write(struct.pack("<Q", len(text)) + text)
        file.truncate(file.tell() + max(one["data_offsets"][1] for one in header.values()))


def write_tokenizer(folder: Path) -> None:
    vocabulary = {"pad": 0, "unknown": 1, "end": 2} | {f"w{n}": n for n in range(3, 32)}
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, "unknown"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    kind: Any = transformers.PreTrainedTokenizerFast
    kind(tokenizer_object=words, eos_token="end", pad_token="pad").save_pretrained(folder)
