"""Says which files of a base model from the hub travel from the gateway to a site."""

import re
from pathlib import Path

from fedtrain import contract

_PART = r"[A-Za-z0-9_][A-Za-z0-9_ .+-]{0,127}"
_PATH = re.compile(rf"{_PART}(/{_PART}){{0,3}}")


def is_base_file(name: str) -> bool:
    """Whether `name` is a relative path that stays inside its folder, and names safetensors, a
    config or a tokenizer's file."""
    # The contract's patterns allow any depth, length and characters.
    is_plain = _PATH.fullmatch(name) is not None
    # All sites get the same files, and agents before 0.3.0 refuse any others than these.
    return is_plain and contract.is_base_file(name, contract.EARLY_BASE_FILES)


def find_files(folder: Path) -> dict[str, Path]:
    """Relative name → path of all files below `folder` that a base model's digest covers, which are
    those that are not hidden. Empty if there is no such folder."""
    named = ((path.relative_to(folder).as_posix(), path) for path in sorted(folder.rglob("*")))
    return {name: path for name, path in named if "/." not in f"/{name}" and path.is_file()}
