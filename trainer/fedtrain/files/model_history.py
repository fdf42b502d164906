"""Reads and writes the history beside a model's tensors; see `fedtrain.contract.history`.

A user may have changed or replaced the tensors, so a history counts only if it has their digest.
"""

import dataclasses
from collections.abc import Iterable
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import (
    HISTORY_FILE,
    MANIFEST_FILE,
    SCHEMA_FILE,
    WITHOUT_NOISE_KEY,
    TrainingRecord,
    decode_history,
    encode_history,
    is_without_noise,
    read_global_history,
    split_digest,
)
from fedtrain.files.digest import algorithm_of
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import digest_model, open_model
from fedtrain.files.tensorfile import read_text
from fedtrain.log import log

_RECEIVED = "received"
"""The folder in a site's result with the global model, which may be its only record."""


def find_history(weights: Path) -> list[TrainingRecord]:
    """The trainings that made the model at `weights`, oldest first, or none if they are unknown.

    weights: A file, an index or a folder, as for `open_model`.
    """
    folder = weights if file_status.is_dir(weights) else weights.parent
    try:
        claim = _read_claim(folder)
        if claim is None:
            return []
        digest, records = claim
        with open_model(weights, links=True) as model:
            if digest_model(model, algorithm_of(digest)) != digest:
                raise ValueError("it describes other weights")
    except (OSError, ValueError) as error:
        log(f"ignoring the history in {folder}, so model cards will not cover this model: {error}")
        return []
    return [record for record in records if record.round > 0]


def read_own_history(folder: Path) -> tuple[str, list[TrainingRecord]]:
    """The digest of a global model's tensors, and its trainings. Raises OSError and ValueError."""
    manifest = Manifest.from_json(_read(folder / MANIFEST_FILE))
    records = read_global_history(dataclasses.asdict(manifest), _read(folder / SCHEMA_FILE))
    # The manifest may be a user's file, so its values pass the same checks as an export's.
    return decode_history(encode_history(split_digest(manifest.digest)[0], records))


def report_history(folder: Path) -> dict[str, bool]:
    """What the result of a task says about the history of the initial model in `folder`."""
    _, records = read_own_history(folder)
    is_void = any(is_without_noise(one.privacy, one.round) for one in records)
    return {WITHOUT_NOISE_KEY: True} if is_void else {}


def write_history(weights: Path, records: Iterable[TrainingRecord], digest: str | None) -> None:
    """Write the history of an export. digest: that of its tensors, or None to compute it."""
    if digest is None:
        with open_model(weights) as model:
            digest = digest_model(model, "blake3")
    folder = weights if file_status.is_dir(weights) else weights.parent
    text = encode_history(digest, dict.fromkeys(records))
    (folder / HISTORY_FILE).write_text(text, encoding="utf-8")


def _read_claim(folder: Path) -> tuple[str, list[TrainingRecord]] | None:
    """What the files in `folder` say: the digest of a model's tensors, and its trainings."""
    if file_status.exists(folder / MANIFEST_FILE) and file_status.exists(folder / SCHEMA_FILE):
        return read_own_history(folder)
    if file_status.exists(folder / HISTORY_FILE):
        return decode_history(_read(folder / HISTORY_FILE))
    if file_status.exists(folder / _RECEIVED / MANIFEST_FILE):
        return read_own_history(folder / _RECEIVED)
    return None


def _read(path: Path) -> str:
    return read_text(path.resolve())  # the Hugging Face cache consists of links
