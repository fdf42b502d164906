"""With `fedtrain keys`, participants make their keys, and accept the roster, a list of all public
keys.
"""

import json
import os
import stat
import sys
from dataclasses import replace

import pytest

from fedoperator.cli import main as cli
from fedtrain.contract import IDENTITY_ENV
from fedtrain.errors import ContractError
from fedtrain.identity import roster_text
from fedtrain.identity.__main__ import main
from fedtrain.identity.credentials import ParticipantIdentity, load_identity
from fedtrain.identity.keys import KeyInvalid, PublicKey, SecretKey
from fedtrain.identity.roster import Roster, RosterInvalid

pytestmark = pytest.mark.promise


@pytest.fixture
def three(tmp_path, monkeypatch, capsys):
    """The .pub and .key files of three hospitals in the current folder, and their roster."""
    monkeypatch.chdir(tmp_path)
    names = ["hospital-a", "hospital-b", "university"]
    for name in names:
        assert main(["make", name]) == 0
    capsys.readouterr()
    assert main(["roster", f"--holders={','.join(names)}", *(f"{n}.pub" for n in names)]) == 0
    (tmp_path / "roster.json").write_text(capsys.readouterr().out)
    return tmp_path


def test_a_secret_is_for_one_key_and_one_purpose():
    own, other = SecretKey.generate("north"), SecretKey.generate("south")
    box = own.public.encrypt(b"seeds", b"round 1")
    assert own.decrypt(box, b"round 1") == b"seeds"
    for key, about in ((own, b"round 2"), (other, b"round 1")):
        with pytest.raises(KeyInvalid, match="not for the key of"):
            key.decrypt(box, about)


def test_a_signature_is_for_one_key_and_one_text():
    own, other = SecretKey.generate("north"), SecretKey.generate("south")
    signature = own.sign(b"text")
    assert own.public.has_signed(signature, b"text")
    assert not own.public.has_signed(signature, b"texts")
    assert not other.public.has_signed(signature, b"text")
    assert not own.public.has_signed("no base64", b"text")


def test_keys_survive_their_files():
    key = SecretKey.generate("north")
    assert SecretKey.from_line(key.line) == key
    saved_by_an_editor = f"\ufeff{key.public.line}\r\n"
    assert PublicKey.from_line(saved_by_an_editor) == key.public


def test_the_wrong_file_is_named(three, capsys):
    assert main(["roster", "hospital-a.key"]) == 1
    assert (
        capsys.readouterr().err == "hospital-a.key: this is a secret key; expected a public key\n"
    )
    assert main(["make", "hospital-a"]) == 1
    assert "hospital-a.key or hospital-a.pub already exists" in capsys.readouterr().err


def test_a_participant_accepts_the_roster_after_a_telephone_call(three, capsys, monkeypatch):
    said = ["accept", "roster.json", "--key=hospital-a.key"]
    assert main(said, ask=lambda _: "no") == 1
    assert not (three / "hospital-a.identity").exists()
    assert main(said, ask=lambda _: "yes") == 0
    out = capsys.readouterr().out
    assert "3 key holders: hospital-a, hospital-b, university" in out
    assert "Fewest updates in an opened sum: 3\n" in out
    folder = three / "hospital-a.identity"
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    assert all(stat.S_IMODE(path.stat().st_mode) == 0o600 for path in folder.iterdir())
    identity = ParticipantIdentity.read(folder)
    spaced = " ".join(identity.roster.fingerprint[at : at + 4] for at in range(0, 32, 4))
    assert f"fingerprint: {spaced}" in out
    monkeypatch.setenv(IDENTITY_ENV, str(folder))
    assert load_identity("hospital-a", identity.roster.fingerprint) == identity
    with pytest.raises(ContractError, match="compare fingerprints") as refused:
        load_identity("hospital-a", "0" * 32)
    assert refused.value.reason == "RosterMismatch"
    with pytest.raises(ContractError, match="belongs to hospital-a, not to university"):
        load_identity("university", identity.roster.fingerprint)


@pytest.mark.parametrize(("early", "answer", "code"), [("y", "no", 1), ("no", "y", 0)])
def test_keys_pressed_before_the_question_do_not_answer_it(three, monkeypatch, early, answer, code):
    keyboard, terminal = os.openpty()

    def ask(question):
        os.write(keyboard, f"{answer}\n".encode())
        return input(question)

    with open(keyboard, "rb"), open(terminal) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        os.write(keyboard, f"{early}\n".encode())
        assert main(["accept", "roster.json", "--key=hospital-a.key"], ask=ask) == code
    assert (three / "hospital-a.identity").exists() == (code == 0)


def test_a_roster_with_another_key_of_the_participant_is_refused(three, capsys):
    (three / "hospital-a.key").write_text(SecretKey.generate("hospital-a").line)
    assert main(["accept", "roster.json", "--key=hospital-a.key"], ask=lambda _: "yes") == 1
    assert "different key for hospital-a; do not accept this roster" in capsys.readouterr().err


def test_a_new_roster_has_a_version_that_cannot_be_removed_unnoticed(three):
    text = (three / "roster.json").read_text()
    new, document = Roster.from_json(text), json.loads(text)
    assert new.signs_tasks
    del document["version"]
    assert Roster.from_json(json.dumps(document)).fingerprint != new.fingerprint


@pytest.mark.parametrize(
    "changes", [{"version": 4}, {"version": 1, "holders": ["hospital-a", "university"]}]
)
def test_a_roster_of_an_unfit_version_is_refused(three, changes):
    document = json.loads((three / "roster.json").read_text())
    with pytest.raises(RosterInvalid, match=r"^version: "):
        Roster.from_json(json.dumps(document | changes))


def test_a_roster_may_name_two_key_holders(three, capsys):
    files = [f"{name}.pub" for name in ("hospital-a", "hospital-b", "university")]
    assert main(["roster", "--holders=hospital-b,university", *files]) == 0
    (three / "roster.json").write_text(capsys.readouterr().out)
    assert main(["accept", "roster.json", "--key=hospital-a.key"], ask=lambda _: "yes") == 0
    roster = ParticipantIdentity.read(three / "hospital-a.identity").roster
    assert roster.holders == ("hospital-b", "university")


@pytest.mark.parametrize(
    ("holders", "says"),
    [
        ("hospital-a", "a roster has 2 or 3 key holders, not 1"),
        ("hospital-a,hospital-b,hospital-a", "the key holder hospital-a is named twice"),
        ("hospital-a,hospital-b,clinic", "the key holder clinic has no key in the roster"),
    ],
)
def test_wrong_key_holders_are_refused(three, capsys, holders, says):
    files = [f"{name}.pub" for name in ("hospital-a", "hospital-b", "university")]
    assert main(["roster", f"--holders={holders}", *files]) == 1
    assert capsys.readouterr().err.strip() == says


def test_accepting_says_what_differs_from_the_old_roster_before_it_asks(three, capsys):
    accept = ["accept", "roster.json", "--key=university.key"]
    assert main(accept, lambda _: "yes") == 0
    assert "replaces" not in capsys.readouterr().out
    old = (three / "university.identity/roster.json").read_text()
    for name in ("hospital-b.key", "hospital-b.pub"):
        (three / name).unlink()
    assert [main(["make", name]) for name in ("delta", "hospital-b")] == [0, 0]
    capsys.readouterr()
    assert main(["roster", "delta.pub", "hospital-b.pub", "university.pub"]) == 0
    (three / "roster.json").write_text(capsys.readouterr().out)
    before_question = []
    assert main(accept, lambda _: before_question.append(capsys.readouterr().out) or "no") == 1
    for expected in (
        "New participants: delta",
        "No longer participants: hospital-a",
        "WARNING: Other keys for hospital-b",
        "WARNING: No key holders any more",
    ):
        assert expected in before_question[0]
    assert (three / "university.identity/roster.json").read_text() == old
    assert main(accept, lambda _: "yes") == 0
    assert "delta" in ParticipantIdentity.read(three / "university.identity").roster.keys
    assert sorted(os.listdir("university.identity")) == ["key", "roster.json"]


@pytest.mark.parametrize(
    "weaker",
    [{"holders": ("a", "b", "c")}, {"minimum": 3}, {"colluders": 1}, {"version": 1}],
)
def test_a_roster_that_protects_less_is_a_warning(weaker):
    old = Roster(keys={}, holders=("a", "b"), minimum=4, colluders=2)
    new = replace(old, **weaker)
    assert "WARNING" in " ".join(roster_text.describe_differences(old, new))
    assert "WARNING" not in " ".join(roster_text.describe_differences(new, old))


@pytest.mark.parametrize("line", ["roster.json --fingerprint {}", "--fingerprint {} roster.json"])
def test_a_fingerprint_may_be_typed_in_groups_without_quotes(three, line):
    digits = Roster.from_json((three / "roster.json").read_text()).fingerprint
    words = line.format(f"{digits[:4]} {digits[4:8]} {digits[8:]}").split()
    assert cli.main(["keys", "accept", "--key=university.key", *words]) == 0
    assert (three / "university.identity").is_dir()
