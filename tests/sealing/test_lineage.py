"""`fedtrain models verify --roster` follows a model back to the participants that made it."""

import copy
import hashlib
import json
import shutil
from dataclasses import replace

import pytest

from benchmarks.harness.sealed_federation import SealedFederation, updates
from fedtrain import verify
from fedtrain.contract import MANIFEST_FILE, MODEL_FILE
from fedtrain.files.manifest import Manifest, Rejected
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.lineage import LineageError, trace_lineage
from fedtrain.identity.roster import Roster
from fedtrain.sealing.masks import UpdateMasker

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
            one.run_round(updates(NAMES, SHAPES, number), number=number)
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


def run_verify(trained):
    return verify.main([str(trained.root / trained.model.path), f"--roster={roster_file(trained)}"])


def read_manifest(trained, number):
    return Manifest.from_json((trained.root / f"global/{number}/1" / MANIFEST_FILE).read_text())


def rewrite(trained, number, **changes):
    """Change a round's manifest and repair the chain up to the last round, which needs no key."""
    for later in range(number, ROUNDS + 1):
        text = replace(read_manifest(trained, later), **changes).to_json()
        (trained.root / f"global/{later}/1" / MANIFEST_FILE).write_text(text)
        changes = {"previous": f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"}


def replace_model(trained, number):
    """Put the model of round 8 in the place of another round's, with a manifest that fits."""
    shutil.copy(trained.root / "global/8/1" / MODEL_FILE, trained.root / f"global/{number}/1")
    rewrite(trained, number, digest=read_manifest(trained, 8).digest)


@pytest.mark.promise
@pytest.mark.thorough
def test_ten_rounds_lead_back_to_the_initial_model(trained, capsys):
    folder = trained.root / trained.model.path
    assert verify.main([str(folder), f"--roster={roster_file(trained)}"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "round 10: updates signed by north, south, west"
    assert lines[9] == "round 1: updates signed by north, south, west"
    assert lines[10].startswith("round 0: the initial model ")
    assert not (trained.root / "global/4").exists()


@pytest.mark.promise
@pytest.mark.thorough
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


@pytest.mark.promise
def test_a_replaced_model_is_not_the_one_that_the_next_round_signed(trained, capsys):
    replace_model(trained, 9)
    assert run_verify(trained) == 1
    assert str(trained.root / "global/9/1" / MANIFEST_FILE) in capsys.readouterr().err


@pytest.mark.promise
@pytest.mark.parametrize("signatures", ["kept", "removed"])
def test_a_replaced_model_cannot_be_hidden_in_the_next_manifest(trained, signatures, capsys):
    replace_model(trained, 9)
    removed = {"accepted": ()} if signatures == "removed" else {}
    rewrite(trained, 10, base=read_manifest(trained, 9).digest, **removed)
    assert run_verify(trained) == 1
    assert str(trained.root / "global/10/1" / MANIFEST_FILE) in capsys.readouterr().err


@pytest.mark.promise
def test_a_replaced_model_cannot_hide_behind_the_manifest_of_a_pruned_one(trained, capsys):
    folder = trained.root / "global/9/1"
    shutil.copy(folder / MANIFEST_FILE, trained.root / "global/lineage/9-1.json")
    shutil.copy(trained.root / "global/8/1" / MODEL_FILE, folder)
    forged = replace(read_manifest(trained, 9), digest=read_manifest(trained, 8).digest)
    (folder / MANIFEST_FILE).write_text(forged.to_json())
    assert run_verify(trained) == 1
    assert str(folder / MANIFEST_FILE) in capsys.readouterr().err


@pytest.mark.promise
def test_a_trained_model_cannot_pose_as_the_initial_one(trained):
    rewrite(trained, 10, base=None, accepted=())
    assert run_verify(trained) == 1


@pytest.mark.promise
def test_a_replaced_last_model_passes_and_is_reported_as_unsigned(trained, capsys):
    replace_model(trained, 10)
    assert run_verify(trained) == 0
    assert "No signature covers the model of round 10." in capsys.readouterr().out


@pytest.mark.promise
def test_a_missing_manifest_is_not_taken_for_an_abandoned_round(trained):
    (trained.root / "global/lineage/5-1.json").unlink()
    assert run_verify(trained) == 1


@pytest.mark.release
@pytest.mark.thorough
def test_abandoned_rounds_leave_gaps_in_the_lineage(federation):
    one = federation(NAMES, SHAPES, holders=2)
    for number in range(1, 8):
        given = updates(NAMES, SHAPES, number)
        if number in (2, 5, 7):
            one.run_round(given, number=number, keep_globals=1)
            continue
        for name in NAMES:
            one.train(name, given[name], number=number)
        one.gather(NAMES, number=number)
        one.open("north", ["north"], number=number)
    steps = list(trace_lineage(one.root / one.model.path, one.roster))
    assert [step.manifest.round for step in steps] == [7, 5, 2, 0]
    assert steps[0].manifest.last_accepted == dict.fromkeys(NAMES, (7, 1))
    assert sorted(path.name for path in (one.root / "global").iterdir()) == ["5", "7", "lineage"]
    assert run_verify(one) == 0


@pytest.mark.promise
@pytest.mark.thorough
def test_a_round_whose_sum_was_refused_signs_no_model(federation, monkeypatch, capsys):
    one = federation(NAMES, SHAPES, holders=2)
    one.run_round(updates(NAMES, SHAPES))
    with monkeypatch.context() as patch:
        patch.setattr(UpdateMasker, "clip", lambda *_: None)
        long = {"w": 4 * updates(NAMES, SHAPES)["north"]["w"]}
        one.run_round(dict.fromkeys(NAMES, long), number=2)
    one.run_round(updates(NAMES, SHAPES), number=3)
    capsys.readouterr()
    assert run_verify(one) == 0
    said = capsys.readouterr().out
    assert "round 2: no signed updates" in said
    assert "No signature covers the model of round 3 or round 1." in said


@pytest.mark.promise
def test_a_lineage_in_which_every_sum_is_called_refused_proves_nothing(federation, capsys):
    one = federation(NAMES, SHAPES, holders=2)
    one.run_round(updates(NAMES, SHAPES))
    refusal = Rejected(participant="north", attempt=1, reason="SumOutOfBound")
    forged = replace(read_manifest(one, 1), accepted=(), rejected=(refusal,))
    (one.root / "global/1/1" / MANIFEST_FILE).write_text(forged.to_json())
    assert run_verify(one) == 1
    assert "signed update" in capsys.readouterr().err
    assert verify.main([str(one.root / "global/0/1"), f"--roster={roster_file(one)}"]) == 0


@pytest.mark.promise
def test_an_exchanged_key_is_noticed(trained):
    other = SecretKey.generate("west")
    keys = [trained.identities[name].key.public for name in NAMES[:2]]
    roster = Roster.from_keys([*keys, other.public])
    with pytest.raises(LineageError, match="names the roster"):
        list(trace_lineage(trained.root / trained.model.path, roster))


@pytest.mark.promise
def test_an_update_signed_with_another_key_is_noticed(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    given = updates(NAMES, SHAPES)
    for name in NAMES:
        one.train(name, given[name])
    path = one.root / "updates/west/1/1/receipt.json"
    receipt = json.loads(path.read_text())
    receipt["signature"] = SecretKey.generate("west").sign(b"something")
    path.write_text(json.dumps(receipt))
    one.aggregate(candidates=tuple((name, 1) for name in NAMES))
    with pytest.raises(LineageError, match="west has not signed its update"):
        list(trace_lineage(one.root / one.model.path, one.roster))


@pytest.mark.promise
def test_manifests_of_unsigned_rounds_have_no_new_fields(federation):
    one = federation(NAMES, SHAPES, sealed=False)
    manifest = json.loads((one.root / one.model.path / MANIFEST_FILE).read_text())
    assert not {"roster", "previous", "checksum"} & manifest.keys()
    assert (one.root / one.model.path / MODEL_FILE).exists()
