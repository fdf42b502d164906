"""Validates an upload to the gateway or the hub: the names and sizes of its files, and that its
receipt fits the task."""

import json
import os
import re
from pathlib import Path

from fedtrain.contract.counts import COUNTS_FILES, COUNTS_SIZE_LIMIT
from fedtrain.contract.digests import parse_digest
from fedtrain.contract.paths import (
    MANIFEST_FILE,
    MODEL_FILE,
    RECEIPT_FILE,
    SCHEMA_FILE,
    UPDATE_FILE,
)
from fedtrain.contract.results import Receipt
from fedtrain.contract.roles import Product, Role
from fedtrain.contract.tasks import ParticipantTask

_MODEL_FILE = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
_MODEL_SUFFIXES = (".safetensors", ".json", ".txt", ".jinja")
_STATE_FILE = re.compile(r"server(-[0-9]{5}-of-[0-9]{5})?\.safetensors(\.index\.json)?")

_MAX_FILES = 40
"""Maximum number of files in an output."""

RECEIPT_SIZE_LIMIT = 256 * 1024
"""Maximum size of a receipt, or of an initial model's manifest, in bytes."""

_MODEL_LIMIT = 2**42
"""Maximum size of an initial model, in bytes."""

_TEXT_LIMIT = 64 * 1024 * 1024
"""Maximum size of a text file beside an initial model, in bytes."""

_UPDATE_EXTRA = 64 * 1024 * 1024
"""An update may be three times as large as its global model, plus this many bytes."""

_ROUND_FIELDS = (
    "base",
    "strategy",
    "accepted",
    "rejected",
    "counters",
    "last_accepted",
    "measured",
)
"""Fields of a manifest that are empty for an initial model."""


class UploadRefused(Exception):
    """An upload that would be refused again. `reason` is a CamelCase word."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


def is_model_file(name: str) -> bool:
    """Whether a file named `name` travels as a part of a model."""
    return _MODEL_FILE.fullmatch(name) is not None and name.endswith(_MODEL_SUFFIXES)


def is_state_file(name: str) -> bool:
    """Whether a model's file has the strategy's state, which few participants need."""
    return _STATE_FILE.fullmatch(name) is not None


def name_receipt(role: Role) -> str:
    """The file that is sent last, and publishes the output."""
    return MANIFEST_FILE if role is Role.INIT else RECEIPT_FILE


def check_upload(role: Role, file: str, size: int, model_bytes: int) -> None:
    """Check a file's name and size against the model's size in bytes. Raises UploadRefused."""
    limit = _size_limit(role, file, model_bytes)
    if limit is None:
        raise UploadRefused("FileNotWanted", f"{file[:200]!r} is not part of this output")
    if size > limit:
        raise UploadRefused("FileTooLarge", f"{file} has {size} bytes; the limit is {limit}")


def check_file_count(folder: Path, file: str) -> None:
    """Raise UploadRefused if an unfinished output has no room for the file."""
    names = os.listdir(folder)
    if len(names) >= _MAX_FILES and file not in names:
        raise UploadRefused("TooManyFiles", f"an output has at most {_MAX_FILES} files")


def list_incomplete(task: ParticipantTask, text: str, folder: Path) -> list[str]:
    """The files that a receipt or manifest promises, and that `folder` lacks in part or in whole.
    Raises UploadRefused if it does not fit the task."""
    read_files = _files_from_manifest if task.role is Role.INIT else _files_from_receipt
    try:
        promised = read_files(task, text)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise UploadRefused("ReceiptInvalid", f"{name_receipt(task.role)}: {error}") from error
    sizes = {file.name: file.stat().st_size for file in folder.iterdir()}
    return [
        name
        for name, size in promised.items()
        if name not in sizes or size not in (None, sizes[name])
    ]


def _size_limit(role: Role, file: str, model_bytes: int) -> int | None:
    """Maximum size of a file in bytes, or None if the participant may not send the file."""
    if role.traits.product is Product.UPDATE:
        return 3 * model_bytes + _UPDATE_EXTRA if file == UPDATE_FILE else None
    if role.traits.product is Product.METRICS:
        return COUNTS_SIZE_LIMIT if file in COUNTS_FILES else None
    if role is not Role.INIT or file in (MANIFEST_FILE, RECEIPT_FILE):
        return None
    if file == MODEL_FILE:
        return _MODEL_LIMIT
    is_text = is_model_file(file) and not file.endswith((".safetensors", ".index.json"))
    return _TEXT_LIMIT if is_text else None


def _files_from_receipt(task: ParticipantTask, text: str) -> dict[str, int | None]:
    receipt = Receipt.from_json(text)
    _check_equal(
        training=(receipt.training, task.uid),
        round=(receipt.round, task.round),
        participant=(receipt.participant, task.participant),
        attempt=(receipt.attempt, task.attempt),
    )
    return {UPDATE_FILE: receipt.size} if task.role.traits.product is Product.UPDATE else {}


def _files_from_manifest(task: ParticipantTask, text: str) -> dict[str, int | None]:
    manifest = json.loads(text)
    _check_equal(
        training=(manifest["training"], task.uid),
        round=(manifest["round"], task.round),
        n=(manifest["n"], task.attempt),
    )
    for name in _ROUND_FIELDS:
        if manifest.get(name):
            raise ValueError(f"an initial model has no {name}")
    texts = manifest.get("files", {})
    digest = parse_digest(manifest.get("digest"))
    if digest is None or type(manifest["size"]) is not int:
        raise ValueError("digest or size is missing")
    if not isinstance(texts, dict) or any(
        _size_limit(task.role, name, 0) is None for name in texts
    ):
        raise ValueError("files lists a name that is not an allowed text file")
    return {MODEL_FILE: manifest["size"], **dict.fromkeys([SCHEMA_FILE, *texts])}


def _check_equal(**pairs: tuple[object, object]) -> None:
    for name, (actual, expected) in pairs.items():
        if actual != expected:
            raise ValueError(f"{name} is {str(actual)[:80]!r}, not {str(expected)!r}")
