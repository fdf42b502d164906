"""Key holders open exactly the sum of the integers into which the participants have converted their
updates.
"""

import numpy as np
import pytest

from benchmarks.harness.sealed_federation import BOUND, UID, updates
from fedtrain.aggregation.validate.verdicts import VerdictsError
from fedtrain.contract import MODEL_FILE, RECEIPT_FILE, UPDATE_FILE, Receipt
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files.tensorfile import TensorFile
from fedtrain.identity.credentials import ParticipantIdentity
from fedtrain.sealing import fixed_point
from fedtrain.sealing.key_holder import UnsignedUpdates
from fedtrain.sealing.keystreams import Keystream
from fedtrain.sealing.masks import UpdateMasker, seed_context
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

NAMES = [f"site-{number:03d}" for number in range(10)]
SHAPES = {"a": (37, 11), "b": (5,), "c": (1, 300_001)}


def integers(values, parties):
    """The integers that a participant seals, computed without fedtrain's key streams."""
    wide = values.astype(np.float32) * np.float32(fixed_point.scale_factor(BOUND, parties))
    return np.rint(wide).astype(np.int64)


def mean(given, names, tensor, parties):
    total = sum(integers(given[name][tensor], parties) for name in names)
    return total * (BOUND * parties / fixed_point.ONE / len(names))


@pytest.mark.promise
def test_the_sum_is_exact_although_two_fail_and_a_key_holder_is_missing(federation):
    one, given = federation(NAMES, SHAPES), updates(NAMES, SHAPES)
    there = [name for name in NAMES if name not in NAMES[7:9]]
    folders = {name: one.train(name, given[name]) for name in there}
    damaged = folders[NAMES[9]] / UPDATE_FILE
    data = bytearray(damaged.read_bytes())
    data[-5] ^= 1
    damaged.write_bytes(data)
    message = one.gather(there)
    assert message.result["verdicts"] == ".......a"
    assert message.result["reasons"] == {"a": "DigestMismatch"}
    first, _, third = NAMES[:3]
    one.open(first, NAMES[1:3])
    one.open(third, [first])
    one.publish([(first, 1), (third, 1)])
    members = [name for name in there if name != NAMES[9]]
    for tensor, shape in SHAPES.items():
        exact = mean(given, members, tensor, len(NAMES)).reshape(shape)
        found = one.tensor(tensor).reshape(shape)
        np.testing.assert_allclose(found, exact.astype(np.float32), rtol=2e-7, atol=0)


@pytest.mark.promise
def test_two_key_holders_open_the_exact_sum(federation):
    one, given = federation(NAMES[:5], SHAPES, holders=2), updates(NAMES[1:5], SHAPES)
    one.run_round(given)  # the first key holder sends no update, but it opens
    for tensor, shape in SHAPES.items():
        exact = mean(given, NAMES[1:5], tensor, 5).astype(np.float32)
        np.testing.assert_allclose(one.tensor(tensor).reshape(shape), exact, rtol=2e-7, atol=0)


@for_release
def test_a_hundred_participants(federation):
    names, shapes = [f"site-{number:03d}" for number in range(100)], {"w": (2000,)}
    one, given = federation(names, shapes), updates(names, shapes)
    there = [name for number, name in enumerate(names) if number % 4 != 3]
    for name in there:
        one.train(name, given[name])
    one.gather(there)
    one.open(names[0], names[1:3])
    one.open(names[1], names[:1])
    one.publish([(names[0], 1), (names[1], 1)])
    exact = mean(given, there, "w", 100).astype(np.float32)
    np.testing.assert_allclose(one.tensor("w"), exact, rtol=2e-7, atol=0)


@pytest.mark.promise
def test_the_exchange_and_one_key_holder_see_only_noise(federation):
    names, shapes = NAMES[:3], {"w": (200_000,)}
    one, given = federation(names, shapes), updates(names, shapes)
    folder = one.train(names[0], given[names[0]])
    receipt = Receipt.from_json((folder / RECEIPT_FILE).read_text())
    with TensorFile.open(folder / UPDATE_FILE) as file:
        hidden = file.read("w").view(np.uint32)
    seen = [hidden]
    for holder in names:
        about = seed_context(one.roster, "digits", (UID, 1, names[0], 1))
        secret = one.identities[holder].key.decrypt(receipt.seeds[holder], about)
        minus = np.zeros_like(hidden)
        for seed in (secret[:32], secret[32:]):
            Keystream(seed).add_to(minus, 0)
        seen.append(hidden - minus)
    for view in seen:
        found = np.corrcoef(view.view(np.int32), given[names[0]]["w"])[0, 1]
        # The correlation of random numbers exceeds 5/√n once in a million runs
        assert abs(found) < 5 / np.sqrt(hidden.size)


@pytest.mark.promise
def test_a_key_holder_opens_one_set_of_a_round(federation):
    one, given = federation(NAMES[:5], SHAPES), updates(NAMES[:5], SHAPES)
    for name in NAMES[:5]:
        one.train(name, given[name])
    one.gather(NAMES[:5])
    one.open(NAMES[0], NAMES[1:3])
    one.open(NAMES[0], NAMES[1:3], attempt=2)  # opening the same updates again is allowed
    one.gather(NAMES[:4], attempt=2)
    with pytest.raises(ContractError, match="different set") as refused:
        one.open(NAMES[0], NAMES[1:3], attempt=3, n=2)
    assert refused.value.reason == "SetChanged"


@pytest.mark.promise
def test_key_holders_keep_to_the_minimum_of_their_roster(federation):
    one, given = federation(NAMES[:4], SHAPES, holders=2, minimum=4), updates(NAMES[:3], SHAPES)
    with pytest.raises(ContractError) as refused:
        one.run_round(given)
    assert refused.value.reason == "TooFewUpdates"


@pytest.mark.promise
def test_a_key_holder_opens_no_set_of_two(federation):
    one, given = federation(NAMES[:4], SHAPES), updates(NAMES[:4], SHAPES)
    for name in NAMES[:2]:
        one.train(name, given[name])
    with pytest.raises(VerdictsError, match="2 of the 3"):
        one.gather(NAMES[:2])
    one.gather(NAMES[:2], minimum=2)
    with pytest.raises(ContractError, match="has 2 updates, but the roster requires 3"):
        one.open(NAMES[0], NAMES[1:3])


@pytest.mark.promise
def test_an_unclipped_update_is_noticed_and_changes_nothing(federation, monkeypatch):
    one, given = federation(NAMES[:4], SHAPES), updates(NAMES[:4], SHAPES)
    for name in NAMES[:3]:
        one.train(name, given[name])
    monkeypatch.setattr(UpdateMasker, "clip", lambda *_: None)
    one.train(NAMES[3], {tensor: 9 * part for tensor, part in given[NAMES[3]].items()})
    one.gather(NAMES[:4])
    one.open(NAMES[0], NAMES[1:3])
    one.open(NAMES[1], NAMES[:1])
    candidates = tuple((name, 1) for name in NAMES[:4])
    message = one.publish([(NAMES[0], 1), (NAMES[1], 1)], candidates=candidates)
    assert message.result["reasons"] == {"a": "SumOutOfBound"}
    assert message.result["verdicts"] == "aaaa"
    assert message.result["meanNorm"] > BOUND
    assert not one.tensor("b").any()


@pytest.mark.promise
def test_a_roster_that_does_not_fit_the_training_is_refused_before_the_training(federation):
    one = federation(NAMES[:4], SHAPES)
    identity = one.identities[NAMES[0]]
    fits = {"holders": NAMES[:3], "parties": 4, "minimum": 3}
    identity.check_sealing(fits)
    for wrong in ({"holders": NAMES[1:4]}, {"parties": 400}, {"minimum": 2}):
        with pytest.raises(ContractError) as refused:
            identity.check_sealing(fits | wrong)
        assert refused.value.reason == "RosterMismatch"
    with pytest.raises(ContractError, match="has no secure aggregation"):
        identity.check_sealing(None)


@pytest.mark.promise
def test_an_update_with_unreadable_seeds_is_named_before_the_set_is_remembered(federation):
    one, given = federation(NAMES[:4], SHAPES), updates(NAMES[:4], SHAPES)
    for name in NAMES[:4]:
        one.train(name, given[name])
    stranger = federation(NAMES[:4], SHAPES, folder="other")
    one.identities[NAMES[0]] = ParticipantIdentity(
        stranger.identities[NAMES[0]].key, one.identities[NAMES[0]].roster
    )
    one.gather(NAMES[:4])
    with pytest.raises(UnsignedUpdates) as refused:
        one.open(NAMES[0], NAMES[1:3])
    assert refused.value.result == {"unsigned": NAMES[:4]}
    assert not list((one.folder / "scratch").rglob("*-1"))


def test_an_opened_sum_is_not_added_to_a_corrupt_global_model(federation):
    shapes = {"a": (5,)}
    one = federation(NAMES[:3], shapes)
    for name, update in updates(NAMES[:3], shapes).items():
        one.train(name, update)
    one.gather(NAMES[:3])
    model = one.root / one.model.path / MODEL_FILE
    model.write_bytes(model.read_bytes()[:-4] + np.float32(1).tobytes())
    with pytest.raises(TryAgain) as refused:
        one.open_and_publish()
    assert refused.value.reason == "BaseCorrupt"
