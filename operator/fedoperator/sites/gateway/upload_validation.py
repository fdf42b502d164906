"""Validates a site's upload: the names and sizes of its files, and that its receipt fits the
task."""

import json

from fedoperator.protocol.chunks import is_model_file
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.attempts import result_parsing
from fedoperator.sites.gateway.errors import RequestError
from fedtrain.contract import (
    COUNTS_FILES,
    COUNTS_SIZE_LIMIT,
    MANIFEST_FILE,
    MODEL_FILE,
    RECEIPT_FILE,
    SCHEMA_FILE,
    UPDATE_FILE,
    ParticipantTask,
    Product,
    Receipt,
    Role,
)

RECEIPT_LIMIT = 256 * 1024
"""Maximum size of a receipt, or of an initial model's manifest, in bytes."""

MODEL_LIMIT = 2**42
"""Maximum size of an initial model, in bytes."""

TEXT_LIMIT = 64 * 1024 * 1024
"""Maximum size of a text file beside an initial model, in bytes."""

UPDATE_EXTRA = 64 * 1024 * 1024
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


def check_file(role: Role, file: str, size: int, model_bytes: int) -> None:
    """Check a file's name and size against the model's size in bytes. Raises RequestError."""
    limit = _size_limit(role, file, model_bytes)
    if limit is None:
        raise RequestError(400, "FileNotWanted", f"{file[:200]!r} is not part of this output")
    if size > limit:
        raise RequestError(400, "FileTooLarge", f"{file} has {size} bytes; the limit is {limit}")


def expected_files(offer: Offer, text: str) -> dict[str, int | None]:
    """The files that a receipt or manifest promises, with their sizes if known. Raises RequestError
    if it does not fit the task."""
    task = offer.task
    try:
        return (
            _files_from_manifest(task, text)
            if task.role is Role.INIT
            else _files_from_receipt(task, text)
        )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise RequestError(400, "ReceiptInvalid", f"{offer.receipt_name}: {error}") from error


def _size_limit(role: Role, file: str, model_bytes: int) -> int | None:
    """Maximum size of a file in bytes, or None if the site may not send the file."""
    if role.traits.product is Product.UPDATE:
        return 3 * model_bytes + UPDATE_EXTRA if file == UPDATE_FILE else None
    if role.traits.product is Product.METRICS:
        return COUNTS_SIZE_LIMIT if file in COUNTS_FILES else None
    if role is not Role.INIT or file in (MANIFEST_FILE, RECEIPT_FILE):
        return None
    if file == MODEL_FILE:
        return MODEL_LIMIT
    is_text = is_model_file(file) and not file.endswith((".safetensors", ".index.json"))
    return TEXT_LIMIT if is_text else None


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
    digest = result_parsing.parse_digest(manifest.get("digest"))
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
