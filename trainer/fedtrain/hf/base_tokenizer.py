"""Gives a merged model the tokenizer files of its base model, which most tools are tested with."""

import json
import shutil
from pathlib import Path
from typing import Any

from transformers import AutoTokenizer

_FILES = (
    *("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "vocab.txt", "merges.txt", "tekken.json", "chat_template.jinja"),
)
_SETTINGS = (
    *("special_tokens_map", "chat_template", "model_max_length", "model_input_names"),
    *("padding_side", "truncation_side", "split_special_tokens", "clean_up_tokenization_spaces"),
)


def restore_files(base: Path, out: Path) -> None:
    """Replace the tokenizer files in `out` with those of `base`, unless the script changed it."""
    required = (folder / name for folder in (base, out) for name in _FILES[:2])
    if not all(map(Path.is_file, required)) or _describe(base) != _describe(out):
        return
    for name in _FILES:
        (out / name).unlink(missing_ok=True)
        if (base / name).is_file():
            shutil.copyfile(base / name, out / name)


def _describe(folder: Path) -> object:
    """All that decides how the tokenizer in `folder` encodes and decodes."""
    try:
        tokenizer: Any = AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
    except (ValueError, ImportError):  # It needs the model's own code, or another library.
        tokenizer = None
    if not hasattr(tokenizer, "backend_tokenizer"):
        return folder  # What cannot be compared counts as different.
    # Each call of a tokenizer sets its padding and truncation again.
    steps = json.loads(tokenizer.backend_tokenizer.to_str()) | {"padding": 0, "truncation": 0}
    return steps, set(tokenizer.all_special_tokens), [getattr(tokenizer, n) for n in _SETTINGS]
