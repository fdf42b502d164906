"""Participants sign their task, and key holders open no set in which the tasks differ."""

import dataclasses
import json
from dataclasses import replace

import pytest

from benchmarks.harness.sealed_federation import updates
from fedoperator.protocol.offers import Offer
from fedtrain.contract import (
    RECEIPT_FILE,
    SCHEMA_FILE,
    Exit,
    ParticipantTask,
    Role,
    decode_task,
    encode_task,
)
from fedtrain.errors import ContractError
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.lineage import trace_lineage
from fedtrain.identity.roster import Roster
from fedtrain.identity.statements import digest_task
from tests.support.rounds.simulator import a_cluster, sealed

pytestmark = pytest.mark.promise

NAMES, SHAPES = ["north", "south", "west"], {"a": (8,), "b": (8,)}
GIVEN = updates(NAMES, SHAPES)
TASK = ParticipantTask(
    role=Role.TRAIN,
    training="digits",
    uid="u",
    round=1,
    participant="north",
    attempt=1,
    output="updates/north/1/1",
    adapters={"aggregation": "Factors", "rank": 8},
)


def refusal(one):
    """Gather round 1, and return why north refuses to open it."""
    one.gather(NAMES)
    task = one.open_task("north", ["north"])
    code, message = one.ask("north", task)
    assert not (one.root / task.output).exists()
    assert not (one.folder / "scratch").exists()  # nothing is recorded
    return code, message


def test_every_field_is_signed_except_those_of_the_single_participant():
    free = {
        field.name
        for field in dataclasses.fields(TASK)
        if digest_task(replace(TASK, **{field.name: {"other": 1}})) == digest_task(TASK)
    }
    assert free == {"participant", "attempt", "output"}
    other_rank = replace(TASK, adapters={"aggregation": "Factors", "rank": 4})
    assert digest_task(other_rank) == digest_task(TASK)


@pytest.mark.parametrize("changes", [{"parameters": {"steps": 0}}, {"deadline": 0.001}])
def test_a_set_in_which_one_task_differs_is_not_opened(federation, changes):
    one = federation(NAMES, SHAPES, holders=2)
    for name in NAMES:
        one.train(name, GIVEN[name], **({} if name == "west" else changes))
    code, message = refusal(one)
    assert (code, message.reason) == (Exit.CONTRACT, "TasksDiffer")
    assert message.message.startswith("west ")


def test_a_set_in_which_one_participant_got_another_schema_is_not_opened(federation):
    one = federation(NAMES, SHAPES, holders=2)
    path = one.root / one.model.path / SCHEMA_FILE
    for name in NAMES:
        text = path.read_text()
        if name == "west":
            path.write_text(text.replace('"aliases": []', '"aliases": ["c"]', 1))
        one.train(name, GIVEN[name])
        path.write_text(text)
    assert refusal(one)[1].reason == "TasksDiffer"


@pytest.mark.parametrize("forgery", ["copied", "removed"])
def test_the_coordinator_cannot_hide_that_a_task_differs(federation, forgery):
    one = federation(NAMES, SHAPES, holders=2)
    paths = [one.train(n, GIVEN[n], seed=int(n == "west")) / RECEIPT_FILE for n in NAMES]
    task = json.loads(paths[0].read_text())["task"] if forgery == "copied" else None
    for path in paths:
        path.write_text(json.dumps(json.loads(path.read_text()) | {"task": task}))
    code, message = refusal(one)
    unsigned = ["west"] if forgery == "copied" else NAMES
    assert (code, message.result) == (Exit.VERDICTS, {"unsigned": unsigned})


def test_a_new_roster_refuses_valid_signatures_that_leave_out_the_task(federation, monkeypatch):
    one = federation(NAMES, SHAPES, holders=2)
    with monkeypatch.context() as patch:
        patch.setattr(Roster, "signs_tasks", property(lambda _: False))
        patch.setattr(Roster, "check", lambda _: None)
        for name in NAMES:
            one.train(name, GIVEN[name])
    assert refusal(one)[1].result == {"unsigned": NAMES}


def test_a_roster_of_version_1_stays_open_to_different_tasks(federation):
    """The documented reason to make a new roster for a new training."""
    one = federation(NAMES, SHAPES)
    one.roster = replace(one.roster, version=1)
    for name in NAMES:
        one.identities[name] = ParticipantIdentity(one.identities[name].key, one.roster)
        write_identity(one.identities[name], one.folder / "identities" / name)
        one.train(name, GIVEN[name], parameters={"steps": int(name == "west")})
    one.gather(NAMES)
    assert one.open_and_publish().result["meanNorm"] > 0


def test_updates_that_are_only_signed_may_have_different_tasks(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    for name in NAMES:
        one.train(name, GIVEN[name], deadline=60.0 if name == "west" else None)
    one.aggregate(candidates=tuple((name, 1) for name in NAMES))
    last, _ = trace_lineage(one.root / one.model.path, one.roster)
    assert len({entry.task for entry in last.manifest.accepted}) == 2


def test_no_update_leaves_in_the_clear_if_the_roster_has_key_holders(federation):
    one = federation(NAMES, SHAPES, holders=2)
    with pytest.raises(ContractError) as refused:
        one.train("west", GIVEN["west"], sealing=None)
    assert refused.value.reason == "RosterMismatch"
    assert not list(one.root.glob("updates/west/1/*"))


def test_an_honest_operator_gives_all_participants_and_attempts_the_same_task():
    more = {
        "quorum": {"minimum": 3, "deadline": "1h"},
        "parameters": {"steps": 2, "rate": 1.0, "layers": {"b": [1, None], "a": True}},
        "strategy": {"name": "FedProx", "mu": 1, "normBound": 1},
        "personalization": {"ditto": {"pull": 1}},
        "adapters": {"aggregation": "FrozenA", "rank": 4},
    }
    cluster = a_cluster(**sealed(holders=2, **more)).in_round(2)
    workloads = [cluster.workloads[identity] for identity in cluster.active_tasks(Role.TRAIN)]
    cluster.fail(cluster.task("north"))
    cluster.settle().advance_time(minutes=10)
    cluster.settle()
    workloads.append(cluster.workloads[cluster.task("north")])
    assert [workload.task.attempt for workload in workloads] == [1, 1, 1, 1, 2]
    tasks = [workload.task for workload in workloads]
    # A site's agent reads the offer, and encodes the task again for its own processes.
    tasks += [Offer.from_document(Offer.from_workload(one).to_document()).task for one in workloads]
    assert len({digest_task(decode_task(encode_task(task))) for task in tasks}) == 1
