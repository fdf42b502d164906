"""What a coordinator can read if it has one key holder's key, and writes any set and any task.

The coordinator has the key of north and wants the update of west. All other key holders are honest.
"""

import itertools
import shutil
from dataclasses import replace

import numpy as np
import pytest

from benchmarks.harness.sealed_federation import BOUND, UID, updates
from fedtrain.aggregation import masked_sum
from fedtrain.contract import (
    SCHEMA_FILE,
    SET_FILE,
    UPDATE_FILE,
    Exit,
    ModelRef,
    Role,
    gathered_folder,
)
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import TensorFile
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import KeyInvalid
from fedtrain.sealing import fixed_point, masks
from fedtrain.sealing.key_holder import build_statement
from fedtrain.sealing.keystreams import SEED_BYTES, Keystream
from fedtrain.sealing.summed_updates import UpdateSet

pytestmark = pytest.mark.promise

NAMES, SIZE = ["north", "south", "east", "west"], 4096
SHAPES = {"w": (SIZE,)}
GIVEN = updates(NAMES, SHAPES)


@pytest.fixture
def gathered(federation):
    """`gathered(holders)` makes a round whose four updates were added up, but not yet opened."""

    def make(holders=2):
        one = federation(NAMES, SHAPES, holders=holders)
        for name in NAMES:
            one.train(name, GIVEN[name])
        one.gather(NAMES)
        return one

    return make


def read_set(one, n=1):
    return UpdateSet.from_json((one.root / gathered_folder(1, n) / SET_FILE).read_text())


def write_set(one, n, found, schema=None):
    folder = one.root / gathered_folder(1, n)
    shutil.copytree(one.root / gathered_folder(1, 1), folder)
    (folder / SET_FILE).write_text(found.to_json())
    if schema is not None:
        (folder / SCHEMA_FILE).write_text(schema.to_json())


def read_integers(folder):
    with TensorFile.open(folder / UPDATE_FILE) as file:
        return np.concatenate([file.read(name) for name in file.tensors]).view(np.uint32)


def decrypt(one, member, key, box):
    context = masks.seed_context(one.roster, "digits", (UID, 1, member.participant, member.attempt))
    return one.identities[key].key.decrypt(member.seeds[box], context)


def masks_of(one, member, holder):
    """The sum of the masks of an update that a holder's key reveals."""
    seeds, total = decrypt(one, member, holder, holder), np.zeros(SIZE, np.uint32)
    for at in range(0, len(seeds), SEED_BYTES):
        Keystream(seeds[at : at + SEED_BYTES]).add_to(total, 0)
    return total


def exposed(one, openings):
    """The participants whose update shows after adding or subtracting any of the openings."""
    names = set()
    for member in read_set(one).members:
        name = member.participant
        view = read_integers(one.root / f"updates/{name}/1/1") - masks_of(one, member, "north")
        for signs in itertools.product((-1, 0, 1), repeat=len(openings)):
            parts = (
                sign * part.astype(np.int64) for sign, part in zip(signs, openings, strict=True)
            )
            guess = (view + sum(parts)).astype(np.uint32).view(np.int32)
            # Noise exceeds a correlation of 8/√n less than once in 10^14 tries.
            if abs(np.corrcoef(guess, GIVEN[name]["w"])[0, 1]) > 8 / np.sqrt(SIZE):
                names.add(name)
    return names


def hostile_requests(one):
    """Yield (task, scratch, expected reason) for each way to ask south for a second opening."""
    whole = read_set(one)
    fewer = replace(whole, members=whole.members[:3])
    assert whole.members[3].participant == "west"
    attempts, sets = itertools.count(2), itertools.count(3)

    def request(found, seeds=("south",), schema=None, **changes):
        write_set(one, n := next(sets), found, schema)
        return replace(one.open_task("south", seeds, attempt=next(attempts), n=n), **changes)

    yield request(whole), "", "Completed"
    for members in itertools.combinations(whole.members, 3):
        yield request(replace(whole, members=members)), "", "SetChanged"
    yield request(replace(whole, members=whole.members[3:])), "", "TooFewUpdates"
    yield request(replace(whole, members=whole.members[3:] * 3)), "", "SetInvalid"
    # Other lists of masks.
    yield request(whole, ["north"]), "", "BadTask"
    yield request(whole, ["south", "south"]), "", "Completed"
    yield request(fewer, []), "", "SetChanged"
    # Another schema moves the tensors within the same keystreams.
    split = [TensorSpec(name=n, dtype="I32", shape=(SIZE // 2,), kind="integer") for n in "ab"]
    yield request(whole, schema=Schema.from_specs(split)), "", "Completed"
    yield request(fewer, schema=Schema.from_specs(split)), "", "SetChanged"
    # Other spellings and values of what names the record.
    for number in (1.0, True):
        yield request(fewer, round=number), "", "SetChanged"
        yield request(replace(fewer, round=number), round=number), "", "NotSigned"
    yield request(fewer, round=2), "", "SetInvalid"
    yield request(replace(fewer, round=2), round=2), "", "NotSigned"
    yield request(fewer, uid="other"), "", "SetInvalid"
    yield request(replace(fewer, training=f"./{UID}"), uid=f"./{UID}"), "", "NotSigned"
    other = ModelRef(path="global/0/2", digest="sha256:" + "0" * 64)
    yield request(replace(fewer, base=other.digest), model=other), "", "NotSigned"
    # At a site, the names of training and participant can select another scratch volume.
    yield request(fewer, training="digits-2"), "empty", "NotSigned"
    yield request(fewer, participant="south-2"), "empty", "IdentityInvalid"
    # A second attempt of west, with new masks for the same update.
    one.train("west", GIVEN["west"], attempt=2)
    candidates = tuple((name, 1 + (name == "west")) for name in sorted(NAMES))
    task = one.aggregate_task(Role.GATHER, gathered_folder(1, 2), 1, candidates=candidates)
    masked_sum.sum_masked_updates(task, one.root, threads=2)
    yield request(read_set(one, 2)), "", "SetChanged"


def test_one_honest_holder_of_two_keeps_every_update_sealed(gathered):
    one = gathered(holders=2)
    for member in read_set(one).members:
        with pytest.raises(KeyInvalid):
            decrypt(one, member, key="north", box="south")
    openings = [read_integers(one.open("south", ["south"]))]
    reasons, expected = [], []
    for task, scratch, reason in hostile_requests(one):
        code, message = one.ask("south", task, scratch)
        reasons.append(message.reason)
        expected.append(reason)
        assert (one.root / task.output).exists() == (code == Exit.OK)
        if code == Exit.OK:
            openings.append(read_integers(one.root / task.output))
    distinct = list({opening.tobytes(): opening for opening in openings}.values())
    assert exposed(one, distinct) == set()
    assert reasons == expected
    # All that the coordinator has got is one opening, which gives exactly the sum.
    (opening,) = distinct
    total = -opening
    for member in read_set(one).members:
        total += read_integers(one.root / f"updates/{member.participant}/1/1")
        total -= masks_of(one, member, "north")
    factor = np.float32(fixed_point.scale_factor(BOUND, len(NAMES)))
    exact = sum(np.rint(GIVEN[name]["w"] * factor).astype(np.int32) for name in NAMES)
    np.testing.assert_array_equal(total.view(np.int32), exact)


def test_three_holders_do_not_withstand_a_coordinator_with_one_key(gathered):
    """The documented limit of two of three: each holder knows only the set that it has opened."""
    one = gathered(holders=3)
    first = read_integers(one.open("south", ["north"]))
    assert exposed(one, [first]) == set()
    write_set(one, 2, replace(read_set(one), members=read_set(one).members[:3]))
    second = read_integers(one.open("east", ["north"], n=2))
    assert exposed(one, [first, second]) == {"west"}


def test_a_holder_that_has_lost_its_record_opens_a_second_set(gathered):
    """The documented reason why a key holder's scratch must be neither emptied nor restored."""
    one = gathered(holders=2)
    first = read_integers(one.open("south", ["south"]))
    shutil.rmtree(one.folder / "scratch/south")
    write_set(one, 2, replace(read_set(one), members=read_set(one).members[:3]))
    second = read_integers(one.open("south", ["south"], attempt=2, n=2))
    assert exposed(one, [first, second]) == {"west"}


def test_seeds_cannot_be_opened_under_another_roster_with_the_same_holder(gathered):
    """In a second roster of south, the coordinator owns the keys of all the other names."""
    one = gathered(holders=2)
    found, north = read_set(one), one.identities["north"].key
    keys = dict.fromkeys(NAMES, north.public.base64) | {"south": one.roster.keys["south"]}
    roster = replace(one.roster, keys=keys)
    write_identity(
        ParticipantIdentity(one.identities["south"].key, roster), one.folder / "identities/2"
    )
    found = replace(found, roster=roster.fingerprint)
    members = [m for m in found.members if m.participant != "south"]
    signed = [
        replace(m, signature=north.sign(build_statement(found, m).to_bytes())) for m in members
    ]
    write_set(one, 2, replace(found, members=tuple(signed)))
    task = replace(one.open_task("south", ["south"], n=2), roster=roster.fingerprint)
    code, message = one.ask("2", task)
    assert (code, message.result) == (Exit.VERDICTS, {"unsigned": ["east", "north", "west"]})


def test_a_participant_that_is_no_key_holder_opens_nothing(gathered):
    one = gathered(holders=2)
    code, message = one.ask("west", one.open_task("west", []))
    assert (code, message.reason) == (Exit.CONTRACT, "BadTask")


def test_a_participant_whose_seed_is_too_short_is_named(federation, monkeypatch):
    one = federation(NAMES, SHAPES, holders=2)
    for name in NAMES:
        if name == "west":
            monkeypatch.setattr(masks, "new_seed", lambda: bytes(16))
        one.train(name, GIVEN[name])
    one.gather(NAMES)
    code, message = one.ask("south", one.open_task("south", ["south"]))
    assert (code, message.result) == (Exit.VERDICTS, {"unsigned": ["west"]})
