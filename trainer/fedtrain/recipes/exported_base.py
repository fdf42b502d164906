"""Refuses an export of fedtrain as the base model if the training would discard its head."""

from collections.abc import Sequence
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import HISTORY_FILE, normalize_label
from fedtrain.errors import ContractError
from fedtrain.files import frozen_head
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.model_config import parse_object


def check_head_is_kept(folder: Path, classes: Sequence[str], *, freezes_base: bool) -> None:
    """Raises ContractError (ModelUnsupported). An encoder that was trained for other labels may
    well be the base of a new task."""
    wanted = set(map(normalize_label, classes))
    learned = _read_classes(folder)
    is_kept = learned == wanted and not freezes_base
    if frozen_head.is_export(folder) or (learned & wanted - {"o"} and not is_kept):
        raise ContractError(
            "ModelUnsupported",
            "the base model is an export of fedtrain, and what it has learned about its labels "
            "would be lost; to continue its training, use `fedtrain init FILE --from PROJECT`, or "
            "spec.model.from with the same base model as before",
        )


def _read_classes(folder: Path) -> set[str]:
    configs = [
        path
        for name in ("config.json", BASE_CONFIG_FILE)
        if file_status.exists(path := folder / name)
    ]
    if not (configs and file_status.exists(folder / HISTORY_FILE)):
        return set()
    names = parse_object(configs[0].read_text("utf-8")).get("id2label") or {}
    return {normalize_label(str(name)) for name in names.values()}
