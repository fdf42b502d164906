"""Recognizes the pointers that Git leaves in place of large files if Git LFS is not installed."""

import json
import os
from pathlib import Path

from fedtrain.contract import MODEL_FILE, MODEL_INDEX_FILE

_POINTER = b"version https://git-lfs"
_REMEDY = "is a Git LFS pointer, not the file: run git lfs pull"


def explain_pointer(path: Path) -> str | None:
    """A message with the file's name and the remedy if `path` is a Git LFS pointer, else None."""
    if not os.path.isfile(path) or not os.access(path, os.R_OK):
        return None
    with open(path, "rb") as file:
        is_pointer = file.read(len(_POINTER)) == _POINTER
    return f"{path.name} {_REMEDY}" if is_pointer else None


def find_pointer(folder: Path) -> str | None:
    """Like `explain_pointer`, for the files in `folder` that `from_pretrained` would open.

    Other files may be pointers, because people often pull only one of a repository's formats.
    """
    choices = (
        (MODEL_FILE, MODEL_INDEX_FILE, "pytorch_model.bin", "pytorch_model.bin.index.json"),
        ("tokenizer.json", "tokenizer.model", "spiece.model"),
    )
    for names in choices:
        path = next((folder / name for name in names if os.path.isfile(folder / name)), None)
        for file in [] if path is None else [path, *_list_shards(path)]:
            if (message := explain_pointer(file)) is not None:
                return message
    return None


def _list_shards(path: Path) -> list[Path]:
    if not path.name.endswith(".index.json"):
        return []
    try:
        names = set(json.loads(path.read_bytes())["weight_map"].values())
        return [path.parent / name for name in sorted(names)]
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return []  # Whoever loads the model reports what is wrong with its index.
