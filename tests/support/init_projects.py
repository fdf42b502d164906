"""Writes tables for `fedtrain init`, reads its projects, and finishes their runs."""

import csv
import json
from dataclasses import replace
from pathlib import Path

import yaml

from fedoperator.api.status import GlobalModel, TrainingStatus
from fedoperator.local import (
    earlier_run,
    ledgers,
    overrides,
    project_folders,
    validation,
)
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.privacy import ledger
from tests.support.privacy.ledger_entries import LINE

MODEL = GlobalModel(round=1, path="a/global/1/1/model.safetensors", digest=f"blake3:{'a' * 64}")


def write_table(rows, name="tickets.csv"):
    with open(name, "w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)
    return name


def read_places(project, side, column="Message"):
    """The participant of each text on this side."""
    paths = Path(project).glob(f"data/*/{side}.jsonl")
    lines = ((path, line) for path in paths for line in path.read_bytes().splitlines())
    return {json.loads(line)[column]: path.parent.name for path, line in lines}


def read_manifest(project):
    return yaml.safe_load(Path(project, "federation.yaml").read_bytes())


def prepare_run(project, out="out", settings=()):
    """The training and the machine with which `fedtrain run` would begin."""
    folder = RunDir(Path(project, out).resolve())
    document = overrides.apply(read_manifest(project), overrides.parse(settings))
    training = earlier_run.pin(validation.validate_training(document, None), folder)
    claims = project_folders.find_claims(training.spec, Path(project))
    return training, Machine(folder=folder, scripts=Path(project).resolve(), claims=claims)


def finish(project, out="out", phase="Succeeded", settings=()):
    """Leave what a run leaves, without a process. Each participant's ledger gets one entry.

    The model is an empty file, so this suits only tests of manifests, splits and ledgers. Whether a
    training can start from an earlier model is for tests/docs/test_journey.py.
    """
    training, machine = prepare_run(project, out, settings)
    folder, earlier = machine.folder, training.status.earlier
    with folder.lock():
        ledgers.carry_over(training, training.spec, machine)
        folder.write_training(training)
        folder.write_status(TrainingStatus(phase=phase, global_model=MODEL, earlier=earlier))
    (folder.exchange / MODEL.path).parent.mkdir(parents=True)
    (folder.exchange / MODEL.path).touch()
    for name in training.spec.by_name if training.spec.budget else ():
        folder.scratch(name).mkdir(parents=True, exist_ok=True)
        ledger.record(folder.scratch(name), replace(LINE, uid=training.uid))
    return folder
