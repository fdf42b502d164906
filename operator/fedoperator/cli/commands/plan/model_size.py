"""Determines a model's size from a parameter count or from its safetensors headers."""

import argparse
import json
import re
import struct
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands import export
from fedoperator.common.errors import UsageError
from fedoperator.forecast import file_sizes, gpu_fit
from fedoperator.forecast.file_sizes import ModelSize
from fedoperator.forecast.gpu_memory import count_trained
from fedoperator.forecast.model_shape import ModelShape, UnknownModelError
from fedtrain.common import file_status
from fedtrain.contract import MODEL_FILE, MODEL_INDEX_FILE, SCHEMA_FILE

_HEADER_LIMIT = 100 * 2**20
_MULTIPLIERS = {"": 1, "k": 10**3, "M": 10**6, "B": 10**9, "G": 10**9, "T": 10**12}
UNKNOWN = (
    "pass --parameters with the number that is trained (e.g. 100M; with LoRA or freezeBase, leave "
    "out the base model), or --model with a local safetensors file or directory, or with the --out "
    "directory of an earlier run"
)


def parse_parameter_count(text: str) -> int:
    """The number of parameters in an option like 100M, 1.5B or 25000."""
    match = re.fullmatch(r"([0-9]{1,15}(?:\.[0-9]{1,9})?)([kMBGT]?)", text)
    count = round(float(match[1]) * _MULTIPLIERS[match[2]]) if match else 0
    if count < 1:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a parameter count; use a value like 25000, 100M or 7B"
        )
    return count


def resolve(
    spec: TrainingSpec, given: Path | None, count: int | None, claims: Mapping[str, Path]
) -> ModelSize | None:
    """The model size from --model, --parameters or the --claim for spec.model, else None."""
    if given is None and count is not None:
        return file_sizes.from_count(count)
    option, claim = "--model", spec.model.claim_name or ""
    if given is None and claim in claims:
        option, given = f"--claim {claim}", claims[claim] / (spec.model.path or "")
    return None if given is None else read(given, spec, option)


def derive(spec: TrainingSpec, shape: ModelShape | None) -> ModelSize | None:
    """The size of what a recipe trains, from the shape of its base model, if that tells it."""
    if shape is None or spec.recipe is None or spec.recipe.freeze_base:
        return None
    setups = {gpu_fit.describe_setup(spec, party) for party in spec.parties}
    if spec.adapters is not None and spec.adapters.rank is not None:
        setups = {replace(setup, rank=spec.adapters.rank) for setup in setups}
    try:
        return file_sizes.from_count(max(count_trained(shape, setup) for setup in setups))
    except UnknownModelError:
        return None  # The plan then says that the size is unknown, and how to give it.


def is_base_only(spec: TrainingSpec, model: ModelSize, given: Path | None) -> bool:
    """Whether --model is the base of a recipe that trains an adapter, and so is not exchanged."""
    if spec.recipe is None or spec.adapters is None or given is None:
        return False
    return not model.has_lora


def read(given: Path, spec: TrainingSpec, option: str = "--model") -> ModelSize:
    """Read the size from a safetensors file or index, its directory, or a run directory. Errors
    name `option`, the flag that supplied the path."""
    try:
        path = export.last_model(given) if file_status.is_dir(given) else given
        schema = path / SCHEMA_FILE
        if file_status.is_dir(path) and file_status.is_file(schema):
            return file_sizes.from_schema(json.loads(schema.read_text()))
        if file_status.is_dir(path):
            path = _find_checkpoint(path)
        return file_sizes.from_header(_read_header(path), spec)
    except (OSError, ValueError, KeyError, TypeError, struct.error) as error:
        why = getattr(error, "strerror", None) or str(error) or type(error).__name__
        raise UsageError(
            f"{option}: {given}: {why}; expected a safetensors file or its directory"
        ) from error


def _find_checkpoint(folder: Path) -> Path:
    """The path of the checkpoint's index in a folder, or of the folder's only safetensors file."""
    for name in (MODEL_INDEX_FILE, MODEL_FILE):
        if file_status.is_file(folder / name):
            return folder / name
    found = sorted(folder.glob("*.safetensors"))
    if len(found) != 1:
        raise ValueError(f"it contains {len(found)} safetensors files and no {MODEL_INDEX_FILE}")
    return found[0]


def _read_header(path: Path) -> dict[str, Any]:
    """The header of a safetensors file; for an index, the combined header of all its files."""
    if path.suffix == ".json":
        files = sorted(set(json.loads(path.read_text())["weight_map"].values()))
        return {k: v for file in files for k, v in _read_header(path.parent / file).items()}
    with path.open("rb") as file:
        (length,) = struct.unpack("<Q", file.read(8))
        if length > _HEADER_LIMIT:
            if file.read(15) == b"https://git-lfs":  # A pointer begins with "version " and this.
                raise ValueError(f"{path.name} is a Git LFS pointer: run git lfs pull")
            raise ValueError("not a safetensors file")
        header = json.loads(file.read(length))
    if not isinstance(header, dict):
        raise ValueError("not a safetensors file")
    return header
