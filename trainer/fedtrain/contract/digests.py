"""What goes into the digests of global models and base models."""

import fnmatch
import hashlib
import json
from collections.abc import Mapping

BASE_FILES = (
    *("model.safetensors", "model.safetensors.index.json", "model*-of-*.safetensors"),
    *("config.json", "generation_config.json", "preprocessor_config.json", "processor_config.json"),
    *("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "vocab.txt", "merges.txt", "tekken.json", "source.spm", "target.spm"),
    *("tokenizer.model", "spiece.model", "spm.model", "sentencepiece*.model"),
    *("chat_template.jinja", "chat_template.json", "additional_chat_templates/*.jinja"),
    # Sentence Transformers describes its layers in these.
    *("modules.json", "config_sentence_transformers.json", "sentence_bert_config.json"),
    *("[0-9]_*/config.json", "[0-9]_*/model.safetensors"),
)
"""The weights, config and tokenizer of a model; no code and no pickles. Changing this list changes
digests, so that runs of an earlier version could not continue."""

TILE_BYTES = 16 * 1024 * 1024
"""Bytes in a tile, the unit in which tensors are hashed; another value changes every digest."""


def join_digest(model: str, state: str | None) -> str:
    """Join the digests of a global model and of the strategy's state, if there is a state."""
    return model if state is None else f"{model}+{state}"


def split_digest(digest: str) -> tuple[str, str | None]:
    """Split a result of `join_digest` into (the model's digest, the state's digest or None)."""
    model, plus, state = digest.partition("+")
    return model, state if plus else None


def is_base_file(name: str) -> bool:
    """Whether a path below a model's folder is one of `BASE_FILES`, and no part of it is hidden."""
    is_plain = all(part and not part.startswith(".") for part in name.split("/"))
    return is_plain and any(fnmatch.fnmatchcase(name, pattern) for pattern in BASE_FILES)


def base_digest(files: Mapping[str, str]) -> str:
    """The digest of a base model, from the path and the sha256 of each of its files."""
    lines = (json.dumps(file, separators=(",", ":")) + "\n" for file in sorted(files.items()))
    return f"sha256:{hashlib.sha256(''.join(lines).encode()).hexdigest()}"
