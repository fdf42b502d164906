"""Finds the files of a base model that other tools need, but that saving a tokenizer leaves out."""

import shutil
from collections.abc import Mapping
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.files import model_config
from fedtrain.files.adapter_config import BASE_CONFIG_FILE

_PROCESSOR = (
    "preprocessor_config.json",
    "processor_config.json",
    "video_preprocessor_config.json",
)
_SENTENCEPIECE = ("tokenizer.model", "spiece.model", "spm.model", "sentencepiece.bpe.model")


def read_processor(base: Path, texts: Mapping[str, str]) -> dict[str, str]:
    """The settings of the processor in `base`, if `texts` are a multimodal model's and have none.

    A training on text saves only the tokenizer, but servers load the whole processor.
    """
    config = model_config.parse_object(texts.get("config.json") or texts.get(BASE_CONFIG_FILE, ""))
    if config.keys().isdisjoint({"vision_config", "audio_config"}) or texts.keys() & _PROCESSOR:
        return {}
    files = filter(file_status.is_file, (base / name for name in _PROCESSOR))
    return {file.name: file.read_text(encoding="utf-8") for file in files}


def copy_companions(base: Path, out: Path) -> None:
    """Complete the export in `out` with the processor and the SentencePiece model of `base`.

    llama.cpp needs the SentencePiece model, which a global model cannot hold as it is not text.
    """
    texts = model_config.read_from_checkpoint(out)
    for name, text in read_processor(base, texts).items():
        (out / name).write_text(text, encoding="utf-8")
    pieces = _list_pieces(texts)
    for name in _SENTENCEPIECE:
        if pieces and file_status.is_file(base / name) and _has_pieces(base / name, pieces):
            shutil.copyfile(base / name, out / name)


def _list_pieces(texts: Mapping[str, str]) -> set[str]:
    """The tokens of a tokenizer.json, without those that were added to its model."""
    tokenizer = model_config.parse_object(texts.get("tokenizer.json", ""))
    vocabulary = tokenizer.get("model", {}).get("vocab", {})
    # Unigram lists pairs of a token and its score.
    tokens = vocabulary if isinstance(vocabulary, dict) else dict(vocabulary)
    return tokens.keys() - {token["content"] for token in tokenizer.get("added_tokens", [])}


def _has_pieces(file: Path, pieces: set[str]) -> bool:
    """Whether a SentencePiece model has all `pieces`, as it does unless a script replaced it.

    The file is a protocol buffer that begins with its pieces, each of which begins with its text.
    """
    content, at, found = file.read_bytes(), 0, set()
    while content[at : at + 1] == b"\n":
        size, start = _read_varint(content, at + 1)
        length, text = _read_varint(content, start + 1)
        found.add(content[text : text + length].decode(errors="replace"))
        at = start + size
    return pieces <= found


def _read_varint(content: bytes, at: int) -> tuple[int, int]:
    """The number of one or two bytes at `at`, and the position after it."""
    low, high = content[at : at + 2].ljust(2, b"\0")
    return (low, at + 1) if low < 128 else (low - 128 + 128 * high, at + 2)
