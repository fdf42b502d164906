"""Refuses to export into a folder where another export's files would describe the new weights."""

import re
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import HISTORY_FILE

# `model_card` has these names too, but it needs PyYAML, which a plain export does not.
_CARD, _ADAPTER_CONFIG = "README.md", "adapter_config.json"
# Every release has written these lines, and no other file says which model a card is about.
_DIGEST_ROW = re.compile(r"^\| *Digest of the (?:global|fine-tuned) model *\|(.*)\|", re.MULTILINE)
_ADAPTER_LINE = "library_name: peft"


def check_folder(out: Path, digest: str, *, is_adapter: bool) -> None:
    """Raise ValueError if `out` has remains of another model, or of this one in another form.

    Nothing is replaced, because the user may have edited the card. A README.md that fedtrain did
    not write is no obstacle.

    Args:
        digest: That of the global model, as in its manifest.
        is_adapter: Whether the new export is an adapter, rather than a whole model.
    """
    if (found := _describe_remains(out, digest, is_adapter)) is not None:
        raise ValueError(f"{found}; choose another OUT, or remove all files of the earlier export")


def _describe_remains(out: Path, digest: str, is_adapter: bool) -> str | None:
    card = out / _CARD
    text = card.read_text(encoding="utf-8", errors="replace") if file_status.is_file(card) else ""
    if (row := _DIGEST_ROW.search(text)) is not None:
        if row[1].strip(" `") != digest:
            return f"{card} describes another model"
        if is_adapter and _ADAPTER_LINE not in text.splitlines():
            return f"{card} describes a whole model, not an adapter"
        if not is_adapter and _ADAPTER_LINE in text.splitlines():
            return f"{card} describes an adapter, not a whole model"
    if not is_adapter and file_status.exists(out / _ADAPTER_CONFIG):
        return f"{out / _ADAPTER_CONFIG} would make Transformers load an adapter"
    whole = next(out.glob("model*.safetensors"), None)
    if is_adapter and whole is not None and file_status.exists(out / HISTORY_FILE):
        return f"{whole} belongs to the export of a whole model"
    return None
