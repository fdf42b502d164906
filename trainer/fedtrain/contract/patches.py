"""Describes patches, which turn one global model into the next; see `fedtrain.patch`."""

import dataclasses
import enum
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from fedtrain.contract.paths import (
    PATCH_DESCRIPTOR,
    global_folder,
    parse_global_folder,
    patch_folder,
)

PATCH_VERSION = 1
PATCH_DESCRIPTOR_LIMIT = 64 * 1024
"""Largest patch.json in bytes."""

_TENSOR_FILE = re.compile(r"patch(-[0-9]{5}-of-[0-9]{5})?\.safetensors")
_DIGEST = re.compile(r"(sha256|blake3):[0-9a-f]{64}")


class PatchExit(enum.IntEnum):
    """The exit codes of `python -m fedtrain.patch`."""

    OK = 0
    BAD_PATCH = 3
    DAMAGED_MODEL = 4
    DISK = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Patch:
    """The content of patch.json.

    Attributes:
        round, n: the model that the patch gives, global/<round>/<n>.
        digest: digest of that model's tensors, without the strategy's state.
        base_round, base_n, base: the same for the model that the patch applies to. After an
            abandoned round, `base_round` is less than `round` - 1.
        schema: digest of schema.json, which both models share.
        codec: how the step of the parameters is encoded.
        files: size in bytes of each safetensors file of the patch, by name.
    """

    round: int
    n: int
    digest: str
    base_round: int
    base_n: int
    base: str
    schema: str
    codec: Mapping[str, Any]
    files: Mapping[str, int]

    @property
    def folder(self) -> str:
        """The patch's folder, relative to FEDTRAIN_ROOT."""
        return patch_folder(self.round, self.n)

    @property
    def base_folder(self) -> str:
        """The folder of the model that the patch applies to, relative to FEDTRAIN_ROOT."""
        return global_folder(self.base_round, self.base_n)

    @property
    def size(self) -> int:
        return sum(self.files.values())

    def to_dict(self) -> dict[str, Any]:
        return {"version": PATCH_VERSION, **dataclasses.asdict(self)}

    def to_json(self) -> str:
        return json.dumps(self.to_dict(), indent=1, sort_keys=True) + "\n"

    @classmethod
    def from_dict(cls, document: Any) -> Self:
        """Check an untrusted descriptor, including its file names. Raises ValueError."""
        if not isinstance(document, dict):
            raise ValueError("the descriptor is not a JSON object")
        checks = {
            "version": lambda version: _is_count(version) and version == PATCH_VERSION,
            **dict.fromkeys(("round", "n", "base_round", "base_n"), _is_count),
            **dict.fromkeys(("digest", "base", "schema"), _is_digest),
            "codec": lambda codec: isinstance(codec, dict),
            "files": _is_file_list,
        }
        for name, is_valid in checks.items():
            if not is_valid(document.get(name)):
                raise ValueError(f"the descriptor's field {name!r} is missing or invalid")
        if document["base_round"] >= document["round"]:
            raise ValueError("the descriptor's base_round is not before its round")
        return cls(**{name: document[name] for name in checks if name != "version"})

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse patch.json. Raises ValueError if `text` is not a valid descriptor."""
        try:
            document = json.loads(text)
        except ValueError, RecursionError:
            raise ValueError("the descriptor is not JSON") from None
        return cls.from_dict(document)


def list_patches(root: Path, model: str, digest: str) -> list[Patch]:
    """The unbroken chain of complete patches that leads to a global model, oldest first.

    `root` is the training's folder, `model` the model's folder in it (global/<round>/<n>), and
    `digest` the digest of its tensors. Raises OSError if the volume fails.
    """
    chain: list[Patch] = []
    number, n = parse_global_folder(model)
    while (patch := _read_patch(root, number, n)) is not None and patch.digest == digest:
        chain.append(patch)
        number, n, digest = patch.base_round, patch.base_n, patch.base
    return chain[::-1]


def _read_patch(root: Path, number: int, n: int) -> Patch | None:
    folder = root / patch_folder(number, n)
    try:
        patch = Patch.from_json((folder / PATCH_DESCRIPTOR).read_text(encoding="utf-8"))
        sizes = {name: (folder / name).stat().st_size for name in patch.files}
    except FileNotFoundError, NotADirectoryError, ValueError:
        return None  # the patch was pruned or is damaged, so sites take the whole model
    return patch if (patch.round, patch.n, patch.files) == (number, n, sizes) else None


def _is_count(value: Any) -> bool:
    return type(value) is int and 0 <= value < 2**63


def _is_digest(value: Any) -> bool:
    return isinstance(value, str) and _DIGEST.fullmatch(value) is not None


def _is_file_list(files: Any) -> bool:
    return (
        isinstance(files, dict)
        and bool(files)
        and all(_TENSOR_FILE.fullmatch(name) and _is_count(size) for name, size in files.items())
    )
