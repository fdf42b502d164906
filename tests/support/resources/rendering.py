"""Renders the pods of a FederatedTraining for every role."""

import copy
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import Candidate, RoundStatus
from fedoperator.api.status import EarlierTraining
from fedoperator.api.task_status import OpeningStatus, ScoringStatus, TaskStatus
from fedoperator.api.training import Training
from fedoperator.resources import jobs
from fedoperator.rounds.jobs import resident_pods
from fedoperator.rounds.jobs.building import build_workload
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import Role

Object = dict[str, Any]
MODEL = GlobalModel(round=2, path="digits-1a2b3c4d/global/2/1/model.safetensors", digest="sha256:0")
EARLIER = EarlierTraining(
    name="first", uid="5e6f7a8b-0000", claim_name="first-exchange", model=MODEL, privacy="none"
)


def training_of(document: Object) -> Training:
    """Read a `Training` from a FederatedTraining's document, as the operator does."""
    about = {"namespace": "ours", "uid": "1a2b3c4d-0000", "name": "digits"}
    document = {**document, "metadata": {**document["metadata"], **about}}
    training = Training.from_object(copy.deepcopy(document))
    status = training.status.replace(global_model=MODEL)
    if training.spec.model.earlier is not None:
        status = status.replace(earlier=EARLIER)
    return training.replace(status=status)


def workloads(training: Training, parties: int | None = None) -> Iterator[Workload]:
    """Yield a workload of every role for each party, which is a participant or an evaluator.

    parties: the number of parties that get workloads, by default all.
    """
    names = [party.name for party in training.spec.parties]
    status = RoundStatus(
        global_model=MODEL,
        candidates=[Candidate(name=names[0], attempt=1)],
        gathering=TaskStatus(),
    )
    spec = RoundSpec(training=training.name, round=3, generation=1, invited=names)
    record = FederatedRound(name=f"{training.name}-00003", spec=spec, status=status)
    for role in Role:
        if role is Role.FETCH and training.spec.model.hub is None:
            continue
        if role.name == "OUTPUT":  # this module also runs with releases that lack the role
            if training.spec.output is not None:
                from fedoperator.api.status import OutputStatus
                from tests.support.rounds.simulator import START

                begun = training.status.replace(output=OutputStatus(started_at=START))
                yield build_workload(training.replace(status=begun), record, role, TaskStatus())
            continue
        own = role in (Role.PREPARE, Role.FETCH, Role.GATHER, Role.AGGREGATE, Role.SCORE)
        for name in [""] if own else names[:parties]:
            if role is Role.OPEN and training.spec.participant(name) is None:
                continue  # an evaluator holds no keys to open sealed updates
            task = OpeningStatus(name=name) if role is Role.OPEN else TaskStatus(name=name)
            task = ScoringStatus() if role is Role.SCORE else task
            made = build_workload(training, record, role, task)
            assert made is not None
            yield (
                replace(made, resident=True)
                if resident_pods.is_resident(training.spec, made.key)
                else made
            )


def job_of(made: Workload) -> Object:
    return jobs.build_job(made, "controller:1")


def pod_of(job: Object) -> Object:
    """The pod that the Job controller makes from a Job's template."""
    template = copy.deepcopy(job["spec"]["template"])
    return {"apiVersion": "v1", "kind": "Pod", **template}
