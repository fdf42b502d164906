"""`fedtrain models verify --roster` follows a model back to the participants that made it."""

import copy
import json
import shutil

import pytest

from fedtrain import verify
from fedtrain.contract import MANIFEST_FILE, MODEL_FILE
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.lineage import Broken, followed
from fedtrain.identity.roster import Roster
from tests.sealing.conftest import SealedFederation, updates

NAMES, SHAPES, ROUNDS = ["north", "south", "west"], {"w": (50,)}, 10


@pytest.fixture(scope="module")
def once(tmp_path_factory):
    """A training of ten rounds with signed updates; only the models of the last three rounds still
    exist.
    """
    with pytest.MonkeyPatch.context() as patch:
        one = SealedFederation(
            folder=tmp_path_factory.mktemp("trained"),
            patch=patch,
            names=NAMES,
            shapes=SHAPES,
            sealed=False,
        )
        for number in range(1, ROUNDS + 1):
            for name, delta in updates(NAMES, SHAPES, number).items():
                one.train(name, delta, number=number)
            one.aggregate(number=number, candidates=tuple((name, 1) for name in NAMES))
    return one


@pytest.fixture
def trained(once, tmp_path):
    """A copy of the training of ten rounds, which a test may change."""
    shutil.copytree(once.folder, tmp_path / "copy")
    copied = copy.copy(once)
    copied.folder = tmp_path / "copy"
    return copied


def roster_file(trained):
    path = trained.folder / "roster.json"
    path.write_text(trained.roster.to_json())
    return path


@pytest.mark.thorough
def test_ten_rounds_lead_back_to_the_initial_model(trained, capsys):
    folder = trained.root / trained.model.path
    assert verify.main([str(folder), f"--roster={roster_file(trained)}"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "round 10: updates signed by north, south, west"
    assert lines[9] == "round 1: updates signed by north, south, west"
    assert lines[10].startswith("round 0: the initial model ")
    assert not (trained.root / "global/4").exists()


@pytest.mark.parametrize(
    ("file", "at"),
    [
        ("global/10/1/manifest.json", 700),
        ("global/10/1/model.safetensors", -3),
        ("global/9/1/manifest.json", 40),
        ("global/8/1/model.safetensors", -3),
        ("global/lineage/5-1.json", 900),
        ("global/lineage/0-1.json", 10),
    ],
)
def test_one_changed_byte_is_found_and_its_file_is_named(trained, file, at, capsys):
    path = trained.root / file
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)
    folder = trained.root / trained.model.path
    assert verify.main([str(folder), f"--roster={roster_file(trained)}"]) == 1
    said = capsys.readouterr().err
    assert str(path if path.suffix == ".json" else path.parent) in said


def test_an_exchanged_key_is_noticed(trained):
    other = SecretKey.make("west")
    keys = [trained.identities[name].key.public for name in NAMES[:2]]
    roster = Roster.of([*keys, other.public])
    with pytest.raises(Broken, match="names the roster"):
        list(followed(trained.root / trained.model.path, roster))


def test_an_update_signed_with_another_key_is_noticed(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    given = updates(NAMES, SHAPES)
    for name in NAMES:
        one.train(name, given[name])
    path = one.root / "updates/west/1/1/receipt.json"
    receipt = json.loads(path.read_text())
    receipt["signature"] = SecretKey.make("west").sign(b"something")
    path.write_text(json.dumps(receipt))
    one.aggregate(candidates=tuple((name, 1) for name in NAMES))
    with pytest.raises(Broken, match="west has not signed its update"):
        list(followed(one.root / one.model.path, one.roster))


def test_manifests_of_unsigned_rounds_have_no_new_fields(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    manifest = json.loads((one.root / one.model.path / MANIFEST_FILE).read_text())
    assert not {"roster", "previous", "checksum"} & manifest.keys()
    assert (one.root / one.model.path / MODEL_FILE).exists()
