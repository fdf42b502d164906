"""Gives a merged model the tokenizer files of its base model, which most tools are tested with."""

import json
import shutil
from pathlib import Path
from typing import Any

from transformers import AutoTokenizer

from fedtrain.common import file_status

_FILES = (
    *("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "vocab.txt", "merges.txt", "tekken.json"),
)
_TEMPLATE = "chat_template.jinja"
_OLD_TEMPLATE = "chat_template.json"
_SETTINGS = (
    *("special_tokens_map", "model_max_length", "model_input_names"),
    *("padding_side", "truncation_side", "split_special_tokens", "clean_up_tokenization_spaces"),
)


def restore_files(base: Path, out: Path) -> None:
    """Replace the tokenizer files in `out` with those of `base`, unless the script changed it.

    A chat template that was added to a base model without one is kept.
    """
    required = (folder / name for folder in (base, out) for name in _FILES[:2])
    if not all(map(file_status.is_file, required)):
        return
    (original, own_template), (exported, template) = _describe(base), _describe(out)
    is_added = own_template is None and file_status.is_file(out / _TEMPLATE)
    if original != exported or (template != own_template and not is_added):
        return
    # A processor reads its template only from a file of its own.
    has_processor = file_status.is_file(out / "processor_config.json") or file_status.is_file(
        base / _OLD_TEMPLATE
    )
    keeps_template = is_added or (has_processor and not file_status.is_file(base / _TEMPLATE))
    for name in _FILES if keeps_template else (*_FILES, _TEMPLATE):
        (out / name).unlink(missing_ok=True)
        if file_status.is_file(base / name):
            shutil.copyfile(base / name, out / name)


def _describe(folder: Path) -> tuple[object, object]:
    """All that decides how the tokenizer in `folder` encodes and decodes, and its chat template."""
    try:
        tokenizer: Any = AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
    except ValueError, ImportError:  # It needs the model's own code, or another library.
        tokenizer = None
    if not hasattr(tokenizer, "backend_tokenizer"):
        return folder, None  # What cannot be compared counts as different.
    # Each call of a tokenizer sets its padding and truncation again.
    steps = json.loads(tokenizer.backend_tokenizer.to_str()) | {"padding": 0, "truncation": 0}
    settings = [getattr(tokenizer, name) for name in _SETTINGS]
    return (steps, set(tokenizer.all_special_tokens), settings), tokenizer.chat_template
