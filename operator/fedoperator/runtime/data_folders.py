"""Finds the folder on this machine from which each participant reads, and records it for a run."""

import json
import os
from collections.abc import Mapping
from pathlib import Path

from fedoperator.api.training import TrainingSpec
from fedoperator.common.errors import UnusableFileError, UsageError
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common.atomic import replace_file
from fedtrain.contract import DATA_ENV

_FILE = "data-folders.json"


def find(spec: TrainingSpec, claims: Mapping[str, Path], scripts: Path | None) -> dict[str, Path]:
    """The folders of the participants and the evaluator, as far as the spec names them.

    Args:
        scripts: On this machine, where the path in a participant's variable DATA starts.
    """
    folders = {}
    for party in spec.parties:
        variables = spec.trainer_for(party).env or ()
        named = next((one.value for one in variables if one.name == DATA_ENV), None)
        if party.data is not None and party.data.claim_name in claims:
            folders[party.name] = claims[party.data.claim_name] / party.data.folder
        elif scripts is not None and named:
            folders[party.name] = scripts / named
    return folders


def record(run: RunDir, folders: Mapping[str, Path]) -> None:
    paths = {name: os.path.realpath(folder) for name, folder in folders.items()}
    replace_file(run.root / _FILE, json.dumps(paths), durable=True)


def list_readers(run: RunDir, folder: Path, participant: str, training: str) -> list[str]:
    """The participants of `run` that have read the `folder` of a `participant` in `training`.

    If the run has no record, or its folder has moved, the same names mean the same folder. Where a
    script divides one folder among several participants, each stands only for its namesake. Raises
    UsageError.
    """
    try:
        recorded: dict[str, str] = dict(json.loads((run.root / _FILE).read_bytes()))
    except FileNotFoundError:
        recorded = {}
    except (OSError, ValueError, TypeError) as error:
        raise UsageError(f"{run.root / _FILE} cannot be read ({error}); remove it") from error
    known = {name: path for name, path in recorded.items() if os.path.exists(path)}
    readers = [name for name, path in known.items() if path == os.path.realpath(folder)]
    if participant in readers:
        return [participant]
    if participant not in known and _may_be_named(run, training):
        return [*readers, participant]
    return readers


def _may_be_named(run: RunDir, training: str) -> bool:
    try:
        other = run.read_training()
    except UnusableFileError:
        return True  # Damage must not lift a privacy limit, nor stop an unrelated run.
    return other is not None and other.name == training
