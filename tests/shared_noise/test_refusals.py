"""Whatever a coordinator writes, a participant sends no share that is too small, and one honest key
holder opens no sum with too little noise."""

from dataclasses import replace

import pytest

from fedtrain.contract import SCHEMA_FILE, SET_FILE, Exit, Receipt, gathered_folder
from fedtrain.errors import FedtrainError
from fedtrain.files.schema import Schema
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.roster import Roster
from fedtrain.privacy import ledger
from fedtrain.sealing import fixed_point
from fedtrain.sealing.summed_updates import Member, UpdateSet
from tests.support.privacy.hospital import small_model
from tests.support.privacy.sharing import SharingFederation, script

pytestmark = pytest.mark.promise

NAMES = ("north", "south", "west", "east")
BUDGET = {"epsilon": 8.0, "delta": 1e-5, "rounds": 3}


@pytest.fixture
def federation(tmp_path, monkeypatch):
    return SharingFederation(
        folder=tmp_path, patch=monkeypatch, names=NAMES, minimum=4, rate=0.5, budget=BUDGET
    )


def assert_refuses(federation, reason, number=1, **changes):
    """North's script fails before it sees the round, and leaves neither an update nor a charge."""

    def fail(*_):
        pytest.fail("the script has read a record")

    with pytest.raises(FedtrainError) as refused:
        federation.take_part("north", script(loss=fail), number, **changes)
    assert refused.value.reason == reason
    assert not [path for path in federation.root.glob("updates/**/*") if path.is_file()]
    assert ledger.read(federation.scratch("north")).lines == ()


@pytest.mark.parametrize(
    "roster",
    [
        {"holders": NAMES[:3], "version": 2},
        {"holders": NAMES[:3], "version": 1},
        {"holders": NAMES[:2], "version": 2},
    ],
    ids=["three holders", "version 1", "no colluders"],
)
def test_a_participant_refuses_a_roster_that_does_not_allow_it(federation, roster):
    federation.roster = Roster(keys=federation.roster.keys, minimum=4, **roster)
    identity = ParticipantIdentity(federation.identities["north"].key, federation.roster)
    write_identity(identity, federation.folder / "identities" / "north")
    assert_refuses(federation, "RosterMismatch")


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"sealing": None}, "RosterMismatch"),
        ({"sealing": None, "roster": None}, "BadTask"),
        ({"roster": None}, "BadTask"),
        ({"roster": "7" * 32}, "RosterMismatch"),
        ({"budget": None}, "BadTask"),
    ],
    ids=str,
)
def test_a_participant_refuses_a_task_that_is_not_sealed_for_it(federation, changes, reason):
    assert_refuses(federation, reason, **changes)


def test_a_participant_refuses_more_rounds_than_the_budget_was_made_for(federation):
    assert_refuses(federation, "BudgetSpent", number=4)
    assert federation.take_part("north", script(), 3).round == 3


def forge_set(federation, receipts: list[Receipt], n: int = 1) -> None:
    """List any updates for the key holders, as a coordinator that checks nothing would."""
    signed = (
        "participant",
        "attempt",
        "samples",
        "digest",
        "signature",
        "seeds",
        "epsilon",
        "task",
    )
    first = receipts[0]
    found = UpdateSet(
        training=first.training,
        round=first.round,
        base=first.base,
        roster=first.roster,
        bound=first.bound,
        total=first.digest,
        members=tuple(Member(**{name: getattr(one, name) for name in signed}) for one in receipts),
    )
    (folder := federation.root / gathered_folder(1, n)).mkdir(parents=True)
    (folder / SET_FILE).write_text(found.to_json())
    schema = Schema.from_json((federation.root / federation.model.path / SCHEMA_FILE).read_text())
    (folder / SCHEMA_FILE).write_text(fixed_point.sealed_schema(schema).to_json())


def ask_north(federation, n: int = 1, **changes) -> str:
    """Why the key holder north refuses set `n` of round 1, or "" if it publishes its opening."""
    task = federation.open_task("north", ["north"], attempt=n, n=n)
    task = replace(task, budget=BUDGET, shared_noise={"rate": 0.5}, **changes)
    code, said = federation.ask("north", task)
    assert (federation.root / task.output).exists() == (code == Exit.OK)
    return "" if code == Exit.OK else said.reason


def test_a_holder_opens_only_the_whole_set_and_only_one(federation):
    receipts = [federation.take_part(name, script()) for name in NAMES]
    again = federation.take_part("west", script(), attempt=2)
    forge_set(federation, receipts[:3])
    assert ask_north(federation) == "TooFewUpdates"
    forge_set(federation, [*receipts[:3], again], n=2)
    assert ask_north(federation, 2) == "SetInvalid"
    forge_set(federation, receipts, n=3)
    assert ask_north(federation, 3) == ""
    forge_set(federation, [*receipts[:2], again, receipts[3]], n=4)
    for number in (1, 1.0, True):
        assert ask_north(federation, 4, round=number) == "SetChanged"


def build_partly_frozen():
    model = small_model()
    model[0].weight.requires_grad_(False)
    return model


@pytest.mark.parametrize(
    ("changes", "build", "reason"),
    [
        ({"shared_noise": {"rate": 0.501}}, small_model, "TasksDiffer"),
        (
            {"shared_noise": {"rate": 1}, "budget": BUDGET | {"epsilon": 1}},
            small_model,
            "NotSigned",
        ),
        ({"budget": BUDGET | {"epsilon": 7.99}}, small_model, "TasksDiffer"),
        ({"budget": BUDGET | {"delta": 0.99e-5}}, small_model, "TasksDiffer"),
        ({}, build_partly_frozen, "TasksDiffer"),
    ],
    ids=["rate", "unit", "epsilon", "delta", "trained tensors"],
)
def test_a_holder_refuses_a_set_in_which_one_site_differs(federation, changes, build, reason):
    receipts = [federation.take_part(name, script()) for name in NAMES[:3]]
    forge_set(federation, [*receipts, federation.take_part("east", script(build=build), **changes)])
    assert ask_north(federation) == reason
