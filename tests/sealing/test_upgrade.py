"""A sealed training that fedtrain 0.1.0 began continues, and its lineage still verifies.

released.tar.gz holds the folder of a `SealedFederation` at commit 5cb97011, with keys made for this
test. Rounds 1 and 2 are done. In round 3, north has opened the sum, and south has not yet. In every
round, participant number i has added 0.25 to w[i].
"""

import json
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pytest

from fedtrain import verify
from fedtrain.contract import MANIFEST_FILE, RECEIPT_FILE, SET_FILE, ModelRef
from fedtrain.errors import ContractError
from fedtrain.identity.credentials import ParticipantIdentity

RELEASED = Path(__file__).with_name("released.tar.gz")
NAMES = ["north", "south", "east", "west"]
GIVEN = {name: {"w": np.eye(4, dtype=np.float32)[at] / 4} for at, name in enumerate(NAMES)}


@pytest.fixture
def released(federation):
    one = federation(NAMES, {"w": (4,)})
    shutil.rmtree(one.folder)
    one.folder.mkdir()
    subprocess.run(["tar", "-xzf", RELEASED, "-C", one.folder], check=True)
    one.identities = {n: ParticipantIdentity.read(one.folder / "identities" / n) for n in NAMES}
    one.roster = one.identities["north"].roster
    one.model = ModelRef(path="global/2/1", digest=read(one, "global/2/1", MANIFEST_FILE)["digest"])
    return one


def read(one, folder, name):
    return json.loads((one.root / folder / name).read_text())


def finish_round_3(one):
    one.open("south", ["north"], number=3)
    one.publish([("north", 1), ("south", 1)], number=3)


def test_the_roster_keeps_its_fingerprint_and_its_text(released):
    assert released.roster.fingerprint == "f080b8d29b90f267fa6d23959410936b"
    text = (released.folder / "identities/north/roster.json").read_text()
    assert released.roster.to_json() == text


def test_the_training_continues_and_its_whole_lineage_verifies(released, capsys):
    finish_round_3(released)
    released.run_round(GIVEN, number=4)
    assert released.tensor("w").tolist() == [0.25] * 4
    roster = released.folder / "identities/north/roster.json"
    capsys.readouterr()
    assert verify.main([str(released.root / released.model.path), f"--roster={roster}"]) == 0
    assert capsys.readouterr().out.count("updates signed by east, north, south, west") == 4


@pytest.mark.promise
def test_a_holder_still_knows_which_set_it_has_opened(released):
    released.gather(NAMES, number=3, attempt=2)  # the same set, to the byte
    released.open("north", ["south", "east"], number=3, attempt=2, n=2)
    released.gather(NAMES[:3], number=3, attempt=3)
    with pytest.raises(ContractError) as refused:
        released.open("north", ["south", "east"], number=3, attempt=3, n=3)
    assert refused.value.reason == "SetChanged"


def test_an_old_roster_gets_no_fields_that_old_images_refuse(released):
    def fields(number, model):
        receipt = read(released, f"updates/west/{number}/1", RECEIPT_FILE)
        found = read(released, f"global/{number}/gathered-1", SET_FILE)
        manifest = read(released, model, MANIFEST_FILE)
        documents = receipt, found, found["members"][0], manifest, manifest["accepted"][0]
        return [sorted(document) for document in documents]

    old = fields(3, "global/2/1")
    finish_round_3(released)
    released.run_round(GIVEN, number=4, keep_updates=2)
    assert fields(4, "global/4/1") == old
