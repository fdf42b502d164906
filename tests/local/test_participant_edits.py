"""Tests which edits of the participants a running `fedtrain run --listen` accepts."""

from pathlib import Path

import pytest
import yaml

from fedoperator.api import API_VERSION
from fedoperator.api.status import EarlierTraining, GlobalModel, TrainingStatus
from fedoperator.local import validation
from fedoperator.local.console import Console
from fedoperator.local.devices.chooser import DeviceChooser
from fedoperator.local.participant_edits import ParticipantWatcher
from fedoperator.runtime.gateway import site_offers
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.privacy import ledger
from tests.support.privacy.ledger_entries import LINE


def describe(names: str, pods: str) -> dict:
    trainer = {"command": ["python", "train.py"], "resources": {"limits": {"nvidia.com/gpu": 1}}}
    participants = [*({"name": name} for name in names), {"name": "z", "site": "far"}]
    spec = {"rounds": 2, "quorum": {"deadline": "1h"}, "pods": pods, "trainer": trainer}
    return {
        "apiVersion": API_VERSION,
        "kind": "FederatedTraining",
        "metadata": {"name": "digits"},
        "spec": spec | {"participants": participants},
    }


def watch(file: Path, document: dict, machine: Machine) -> ParticipantWatcher:
    training = validation.validate_training(document, None)
    devices = DeviceChooser(machine, Console())
    devices.start(training, site_offers.without_sites(training.spec))
    return ParticipantWatcher(file, document, machine, devices, Console())


@pytest.mark.parametrize(
    ("pods", "before", "after", "is_refused"),
    [
        ("Resident", "a", "ab", False),
        ("Resident", "ab", "abc", True),
        ("Resident", "abc", "abcd", False),  # they take turns already
        ("PerRound", "ab", "abc", False),
    ],
)
def test_a_resident_participant_that_would_wait_forever_for_a_gpu_is_refused(
    tmp_path: Path, capsys, pods: str, before: str, after: str, is_refused: bool
):
    machine = Machine(folder=RunDir(tmp_path), scripts=tmp_path, claims={}, gpus=("0", "1"))
    document, file = describe(before, pods), tmp_path / "edited.yaml"
    training = validation.validate_training(document, None)
    machine.folder.write_training(training)
    file.write_text(yaml.safe_dump(describe(after, pods)))
    updated = watch(file, document, machine).update(training)
    for one in (updated, machine.folder.read_training()):
        assert "".join(one.spec.by_name) == (before if is_refused else after) + "z"
    assert ("spec.participants: too few GPUs" in capsys.readouterr().err) == is_refused


@pytest.mark.promise
def test_a_participant_that_joins_a_continued_training_brings_its_ledger(tmp_path: Path):
    first, second = RunDir(tmp_path / "first"), RunDir(tmp_path / "second")
    first.scratch("b").mkdir(parents=True)
    ledger.record(first.scratch("b"), LINE)
    model = GlobalModel(round=1, path="a/global/1/1/model.safetensors", digest=f"blake3:{'a' * 64}")
    earlier = EarlierTraining(name="a", uid="a", folder=str(first.root), model=model, privacy="")
    document, file = describe("a", "PerRound"), tmp_path / "edited.yaml"
    training = validation.validate_training(document, None)
    training = training.replace(status=TrainingStatus(earlier=earlier))
    file.write_text(yaml.safe_dump(describe("ab", "PerRound")))
    machine = Machine(folder=second, scripts=tmp_path, claims={}, gpus=("0", "1"))
    with second.lock():
        updated = watch(file, document, machine).update(training)
    assert "b" in updated.spec.by_name
    assert ledger.read(second.scratch("b")).lines == (LINE,)
