"""Small text files that are published with a model: its config, tokenizer and adapter config.

The text files are stored with the tensors of each global model under their usual names, where
Transformers and PEFT look for them. The manifest holds the sha256 of each text file.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.common import file_status
from fedtrain.contract import MANIFEST_FILE, RECEIPT_FILE, SCHEMA_FILE, SERVING_FILE
from fedtrain.files import git_lfs
from fedtrain.files.layout import TensorFileError
from fedtrain.files.tensorfile import read_text

MAX_BYTES = 64 * 1024 * 1024
"""Limit for a model's text files together, in bytes; a tokenizer of 256,000 tokens takes half."""

MAX_FILES = 32
SUFFIXES = (".json", ".txt", ".jinja")
WELL_KNOWN = (
    "adapter_config.json",
    "added_tokens.json",
    "base_config.json",
    "chat_template.jinja",
    "config.json",
    SERVING_FILE,
    "generation_config.json",
    "head_config.json",
    "merges.txt",
    "preprocessor_config.json",
    "processor_config.json",
    "special_tokens_map.json",
    "tokenizer.json",
    "tokenizer_config.json",
    "video_preprocessor_config.json",
    "vocab.json",
    "vocab.txt",
)
"""Text files that a checkpoint of Transformers, PEFT or fedtrain has beside its tensors."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_RESERVED = frozenset({MANIFEST_FILE, RECEIPT_FILE, SCHEMA_FILE})


def check(files: Mapping[str, str]) -> None:
    """Raise ValueError if the files may not be published with a model."""
    if len(files) > MAX_FILES:
        raise ValueError(f"files: {len(files)} are too many; the limit is {MAX_FILES}")
    total = 0
    for name, text in files.items():
        if not isinstance(name, str) or not _NAME.fullmatch(name) or not name.endswith(SUFFIXES):
            ends = ", ".join(SUFFIXES)
            raise ValueError(
                f"files[{name!r:.120}]: use a plain name of letters, digits, '.', '_' and '-' that "
                f"ends in one of {ends}"
            )
        if name in _RESERVED or name.endswith(".index.json"):
            raise ValueError(f"files[{name!r}] is a name that fedtrain uses itself; use another")
        if not isinstance(text, str):
            raise ValueError(f"files[{name!r}] holds a {type(text).__name__}; use its text")
        try:
            total += len(text.encode())
        except UnicodeEncodeError:
            raise ValueError(f"files[{name!r}] holds text that UTF-8 cannot encode") from None
    if total > MAX_BYTES:
        raise ValueError(f"files: {total} bytes are too many; the limit is {MAX_BYTES}")


def compute_digests(files: Mapping[str, str]) -> dict[str, str]:
    """The sha256 of each text, by file name, for the manifest."""
    return {name: hashlib.sha256(text.encode()).hexdigest() for name, text in files.items()}


def read(folder: Path, wanted: Mapping[str, str]) -> dict[str, str]:
    """Read the files that a manifest names. Raises ValueError if one has a different sha256."""
    files = {name: read_text(folder / name, MAX_BYTES) for name in sorted(wanted)}
    found = compute_digests(files)
    for name, sha256 in found.items():
        if sha256 != wanted[name]:
            changed = f"{name} has the sha256 {sha256}, but the manifest says {wanted[name]}"
            raise ValueError(git_lfs.explain_pointer(folder / name) or changed)
    check(files)
    return files


def read_from_checkpoint(checkpoint: Path) -> dict[str, str]:
    """Read the `WELL_KNOWN` files next to a checkpoint, skipping any that `check` rejects.

    Raises TensorFileError if one is a Git LFS pointer.
    """
    folder = checkpoint if file_status.is_dir(checkpoint) else checkpoint.parent
    files: dict[str, str] = {}
    for name in WELL_KNOWN:
        path = folder / name
        if not file_status.exists(path):
            continue
        if (pointer := git_lfs.explain_pointer(path)) is not None:
            raise TensorFileError("LfsPointer", pointer)
        try:
            # Following the Hugging Face cache's links is safe: the volume's owner chose the path.
            text = read_text(path.resolve(), MAX_BYTES)
            check({**files, name: text})
        except ValueError, TensorFileError:  # leave out files that are too long or not text
            continue
        files[name] = text
    return files


def parse_object(text: str) -> dict[str, Any]:
    """Parse a JSON object, or return {}, since a script may publish any text under any name."""
    try:
        document = json.loads(text)
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}
