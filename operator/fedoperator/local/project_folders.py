"""Finds the folders beside a manifest that asks for it, as those of `fedtrain init` do."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedtrain.common import file_status
from fedtrain.contract.splitting import DATA_FOLDER, KEYS_FOLDER

ANNOTATION = "fedtrain.dev/local-folders"


def is_project(document: Mapping[str, Any]) -> bool:
    """Whether a valid training has the annotation."""
    annotations = document["metadata"].get("annotations")
    return isinstance(annotations, dict) and annotations.get(ANNOTATION) == "true"


def find_claims(spec: TrainingSpec, folder: Path) -> dict[str, Path]:
    """data/NAME for each claim with data or the base model, if it exists."""
    sources = [*(party.data for party in spec.parties), spec.model.base]
    names = (source.claim_name for source in sources if source and source.claim_name)
    return _find(names, folder / DATA_FOLDER)


def find_secrets(spec: TrainingSpec, folder: Path) -> dict[str, Path]:
    """The identities of a rehearsal, which no other training gets without being asked."""
    names = (one.identity.secret_name for one in spec.participants if one.identity)
    return _find(names, folder / KEYS_FOLDER) if spec.is_rehearsal else {}


def _find(names: Iterable[str], parent: Path) -> dict[str, Path]:
    return {name: (parent / name).resolve() for name in names if file_status.is_dir(parent / name)}
