"""Tests that this version continues trainings that version 0.1.0 stored in the middle of a round.

`World` of tests/support/rounds/world.py wrote `released.json` at commit fbe87c5.
"""

import json
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from fedoperator.api.round import FederatedRound, RoundSpec, RoundStatus
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.observed import AttemptKey, WorkloadState, WorkloadStatus
from fedtrain.contract import Role
from tests.support.rounds.resident_world import ResidentWorld
from tests.support.rounds.world import World

STORED = json.loads(Path(__file__).with_name("released.json").read_text())


def opened(stored: dict[str, Any]) -> World:
    spec = TrainingSpec.model_validate(stored["spec"])
    status = TrainingStatus.model_validate(stored["status"])
    given = {"name": "digits", "namespace": "default", "uid": "1a2b3c4d-0000"}
    training = Training(**given, generation=stored["generation"], spec=spec, status=status)
    make = ResidentWorld if spec.pods == "Resident" else World
    world = make(training=training, now=datetime.fromisoformat(stored["now"]))
    for r in stored["records"]:
        world.records[r["name"]] = FederatedRound(
            name=r["name"],
            uid=r["uid"],
            resource_version=r["resourceVersion"],
            spec=RoundSpec.model_validate(r["spec"]),
            status=RoundStatus.model_validate(r["status"]),
        )
    for job in stored["jobs"]:
        role, *others = job["identity"]
        identity = AttemptKey(Role(role), *others)
        world.jobs[identity] = WorkloadStatus(
            key=identity,
            name=job["name"],
            uid="stored-" + job["uid"],
            state=WorkloadState(job["state"]),
            created_at=datetime.fromisoformat(job["createdAt"]),
            resident=job["resident"],
            spec_hash=job["madeOf"],
            result=job["result"],
        )
        if identity.role is Role.PREPARE:
            world.folders = {"north", "south", "east"}
            world.asked[identity] = {p.name for p in spec.participants}
        # Resident pods repeat their reports.
        if isinstance(world, ResidentWorld) and job["resident"]:
            done = identity.role is Role.PREPARE
            world._report(
                identity, identity, WorkloadState.SUCCEEDED if done else WorkloadState.READY
            )
    return world


@pytest.mark.parametrize("when", STORED)
def test_a_training_that_runs_during_an_upgrade_goes_on(when: str) -> None:
    world = opened(STORED[when])
    running = [i for i, job in world.jobs.items() if not job.finished]
    world.settle()
    assert running
    assert all(i in world.jobs for i in running), "the upgrade ended an attempt"
    assert not [i for i in world.created if i.role is Role.TRAIN], "and began another"
    status = world.to_the_end().training.status
    assert status.phase == "Succeeded"
    assert status.prepared_generation == world.training.generation


def test_a_round_without_privacy_budgets_has_only_fields_that_the_release_knows() -> None:
    known = {field for stored in STORED.values() for r in stored["records"] for field in r["spec"]}
    assert RoundSpec(training="digits", round=1, invited=["north"]).to_dict().keys() <= known
    spent = RoundSpec(training="digits", round=1, invited=["north"], spent=["west"]).to_dict()
    assert spent["spent"] == ["west"]
