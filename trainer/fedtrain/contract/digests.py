"""What goes into the digests of global models and base models."""

import fnmatch
import hashlib
import json
import re
from collections.abc import Mapping, Sequence

_COMMON_FILES = (
    *("model.safetensors", "model.safetensors.index.json"),
    *("config.json", "generation_config.json", "preprocessor_config.json", "processor_config.json"),
    *("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "vocab.txt", "merges.txt", "tekken.json", "source.spm", "target.spm"),
    *("tokenizer.model", "spiece.model", "spm.model", "sentencepiece*.model"),
    *("chat_template.jinja", "chat_template.json", "additional_chat_templates/*.jinja"),
    # Sentence Transformers describes its layers in these.
    *("modules.json", "config_sentence_transformers.json", "sentence_bert_config.json"),
    *("[0-9]_*/config.json", "[0-9]_*/model.safetensors"),
)

BASE_FILES = (
    *_COMMON_FILES,
    # These leave out variants that are never loaded, like model.fp32-00001-of-00002.safetensors.
    *("model-*of-*.safetensors", "model[!.-]*-of-*.safetensors"),
    "model.safetensors-*-of-*.safetensors",
    *("video_preprocessor_config.json", "audio_tokenizer_config.json", "normalizer.json"),
    *("bpe.codes", "dict.txt", "entity_vocab.json", "target_vocab.json", "spm_char.model"),
    *("vocab-src.json", "vocab-tgt.json", "word_shape.json", "word_pronunciation.json"),
    *("byte_maps.json", "emoji.json", "prophetnet.tokenizer"),
)
"""The weights, config and tokenizer of a model; no code and no pickles."""

EARLY_BASE_FILES = (*_COMMON_FILES, "model*-of-*.safetensors")
"""The part of `BASE_FILES` that sites download. It must never change, because pinned digests cover
these files, and agents refuse all others."""

TILE_BYTES = 16 * 1024 * 1024
"""Bytes in a tile, the unit in which tensors are hashed; another value changes every digest."""


_MODEL_DIGEST = re.compile(r"(sha256|blake3):[0-9a-f]{64}([+]\1:[0-9a-f]{64})?")


def parse_digest(value: object) -> str | None:
    """The value if it is a digest, else None."""
    return value if isinstance(value, str) and _MODEL_DIGEST.fullmatch(value) else None


def join_digest(model: str, state: str | None) -> str:
    """Join the digests of a global model and of the strategy's state, if there is a state."""
    return model if state is None else f"{model}+{state}"


def split_digest(digest: str) -> tuple[str, str | None]:
    """Split a result of `join_digest` into (the model's digest, the state's digest or None)."""
    model, plus, state = digest.partition("+")
    return model, state if plus else None


def is_base_file(name: str, patterns: Sequence[str] = BASE_FILES + EARLY_BASE_FILES) -> bool:
    """Whether a path below a model's folder matches a pattern, and no part of it is hidden."""
    is_plain = all(part and not part.startswith(".") for part in name.split("/"))
    return is_plain and any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)


def is_later_base_file(name: str) -> bool:
    """Whether a path is a file of a base model that `EARLY_BASE_FILES` omits."""
    return is_base_file(name) and not is_base_file(name, EARLY_BASE_FILES)


def base_digest(files: Mapping[str, str]) -> str:
    """The digest of a base model, from the path and the sha256 of each of its files."""
    lines = (json.dumps(file, separators=(",", ":")) + "\n" for file in sorted(files.items()))
    return f"sha256:{hashlib.sha256(''.join(lines).encode()).hexdigest()}"
