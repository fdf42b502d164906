"""`fedtrain keys` makes the roster that allows shared noise, and says what accepting it means."""

import json
from pathlib import Path

import pytest

from fedoperator.cli.main import main as fedtrain
from fedtrain.identity.__main__ import main
from fedtrain.identity.credentials import ParticipantIdentity
from fedtrain.identity.roster import Roster

pytestmark = pytest.mark.promise

NAMES = ["east", "middle", "north", "south", "west"]
FILES = [f"{name}.pub" for name in NAMES]
HOLDERS = "--holders=north,south"


@pytest.fixture(autouse=True)
def keys(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    for name in NAMES:
        assert main(["make", name]) == 0
    capfd.readouterr()


def accept(capfd, *flags):
    """Make a roster with the flags, and return what north reads before it answers."""
    assert main(["roster", HOLDERS, *flags, *FILES]) == 0
    Path("roster.json").write_text(capfd.readouterr().out)
    read = []

    def answer(question):
        read.append(" ".join(capfd.readouterr().out.split()))
        return "yes"

    assert main(["accept", "roster.json", "--key=north.key"], ask=answer) == 0
    return read[0]


def test_a_roster_with_colluders_needs_all_members_and_says_so(capfd):
    assert fedtrain(["keys", "roster", *FILES, HOLDERS, "--colluders", "2"]) == 0
    out, err = capfd.readouterr()
    roster = Roster.from_json(out)
    assert (roster.version, roster.minimum, roster.colluders) == (3, 5, 2)
    assert "one absent site stops a round" in err


def test_a_lower_minimum_lets_sites_be_absent(capfd):
    assert main(["roster", HOLDERS, "--colluders=1", "--minimum=4", *FILES]) == 0
    out, err = capfd.readouterr()
    assert Roster.from_json(out).minimum == 4
    assert "both key holders and 4 of the 5 participants" in err


def test_a_roster_without_colluders_has_the_released_fields(capfd):
    assert main(["roster", HOLDERS, *FILES]) == 0
    document = json.loads(capfd.readouterr().out)
    assert document.pop("keys").keys() == set(NAMES)
    assert document == {"holders": ["north", "south"], "minimum": 3, "version": 2}


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (["--colluders=1"], "needs 2 key holders, not 0; name two with --holders A,B"),
        (["--holders=north,south,west", "--colluders=1"], "needs 2 key holders, not 3"),
        ([HOLDERS, "--colluders=0"], "colluders: 0 is out of range"),
        ([HOLDERS, "--colluders=5"], "colluders: 5 is out of range"),
        ([HOLDERS, "--colluders=3", "--minimum=3"], "colluders: 3 is out of range"),
        ([HOLDERS, "--colluders=1", "--minimum=6"], "minimum: 6 is more than"),
        ([HOLDERS, "--minimum=6"], "minimum: 6 is more than"),
    ],
)
def test_a_roster_that_could_not_work_is_not_made(capfd, flags, says):
    assert main(["roster", *flags, *FILES]) == 1
    out, err = capfd.readouterr()
    assert out == ""
    assert says in err


@pytest.mark.parametrize("flags", [[], ["--colluders=1"]])
def test_two_members_can_sign_but_not_seal(capfd, flags):
    assert main(["roster", HOLDERS, *flags, "north.pub", "south.pub"]) == 1
    assert "at least 3 participants, but the roster has 2" in capfd.readouterr().err
    assert main(["roster", "north.pub", "south.pub"]) == 0


def test_the_owner_reads_both_numbers_and_both_totals_before_accepting(capfd):
    text = accept(capfd, "--colluders=2", "--minimum=4")
    assert "at least 4 of the 5 participants" in text
    assert "up to 2 participants" in text
    assert "1/2 of the noise" in text
    assert "your privacy limit applies only to the first total" in text
    assert "both holders' keys leak" in text
    assert ParticipantIdentity.read(Path("north.identity")).roster.colluders == 2


def test_another_roster_says_nothing_about_shared_noise(capfd):
    assert "noise" not in accept(capfd)
