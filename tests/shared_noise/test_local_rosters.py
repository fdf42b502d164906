"""`fedtrain run` compares the identities' rosters with the manifest before it starts anything."""

import pytest
import yaml

from fedoperator.cli import main
from fedoperator.runtime.executor import Executor
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.api.mistakes.shared_noise import PRIVACY, SHARED, a_document

pytestmark = pytest.mark.promise

NAMES = [one["name"] for one in SHARED["participants"]]


class Started(Exception):
    """The run got past its checks."""


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Runs the command up to its first workload, and returns its refusal."""

    def stop(executor):
        raise Started

    def start(*, colluders=1, privacy=(), minimum=4, without_roster=None):
        keys = [SecretKey.generate(name) for name in NAMES]
        roster = Roster.from_keys([key.public for key in keys], NAMES[:2], 4, colluders)
        for key in keys:
            write_identity(ParticipantIdentity(key, roster), tmp_path / key.name)
        if without_roster is not None:
            (tmp_path / without_roster / "roster.json").unlink()
        changes = {
            "privacy": PRIVACY | {"roster": roster.fingerprint} | dict(privacy),
            "quorum": {"minimum": minimum},
        }
        (tmp_path / "training.yaml").write_text(yaml.safe_dump(a_document(SHARED | changes)))
        secrets = [f"--secret={name}={name}" for name in NAMES]
        assert main.main(["run", "training.yaml", "--out=out", *secrets]) == 1
        assert not (tmp_path / "out" / "training.yaml").exists()
        return capsys.readouterr().err

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Executor, "recover", stop)
    return start


def test_a_manifest_that_fits_the_roster_starts(run):
    with pytest.raises(Started):
        run()


@pytest.mark.parametrize(
    ("mistake", "says"),
    [
        ({"privacy": {"keyHolders": NAMES[1::-1]}}, f"use [{NAMES[0]}, {NAMES[1]}]"),
        ({"minimum": 3}, "below the roster's minimum; use 4"),
        ({"colluders": None}, "does not allow shared noise"),
        ({"privacy": {"roster": "0" * 32}}, "west/roster.json is not the roster in"),
        ({"without_roster": "west"}, "--secret west: cannot read"),
    ],
)
def test_a_mismatch_is_reported_once_and_nothing_is_stored(run, mistake, says):
    assert run(**mistake).count(says) == 1
