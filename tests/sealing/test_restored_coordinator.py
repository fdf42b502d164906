"""`fedtrain run` with sealed updates: a restored coordinator, and a bound that does not fit."""

import json
import shutil
import subprocess

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

from benchmarks.harness.coordinator import until
from fedoperator.protocol import keys as site_keys
from fedoperator.runtime import local_commands
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sealing_commands import ABOUT, command, ended

pytestmark = pytest.mark.processes

NAMES = ("a", "b", "c")
SCRIPT = """\
import os
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
for rnd in rounds(model):
    assert not os.path.exists(f"stop-at-{rnd.number}")
    rnd.state["rounds"] = rnd.state.get("rounds", 0) + 1
    model["w"][:2] += rnd.number / 16, rnd.state["rounds"] / 16
    rnd.submit(samples=10)
"""


def prepare(folder, **changes):
    """Write a training with two key holders. Returns the words of the command that runs it."""
    keys = [SecretKey.generate(name) for name in NAMES]
    roster = Roster.from_keys([key.public for key in keys], NAMES[:2])
    (folder / "roster.json").write_text(roster.to_json())
    for name, key in zip(NAMES, keys, strict=True):
        write_identity(ParticipantIdentity(key, roster), folder / name)
    spec = {
        "retries": 0,
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "privacy": {"roster": roster.fingerprint, "keyHolders": list(NAMES[:2])},
        "strategy": {"normBound": 1.0},
        "weight": {"by": "Uniform"},
        "quorum": {"minimum": 3},
        "participants": [
            {"name": n, "identity": {"secretName": n}, "scratch": {"claimName": n}} for n in NAMES
        ],
    }
    document = {**ABOUT, "kind": "FederatedTraining", "metadata": {"name": "study"}}
    (folder / "federation.yaml").write_text(yaml.safe_dump({**document, "spec": spec | changes}))
    (folder / "train.py").write_text(SCRIPT)
    return "run", "federation.yaml", "--out=out", *(f"--secret={n}={n}" for n in NAMES)


@pytest.mark.promise
@pytest.mark.parametrize("pods", ["Resident", pytest.param("PerRound", marks=pytest.mark.release)])
def test_a_restored_coordinator_abandons_the_round_that_was_opened_since_its_backup(tmp_path, pods):
    run, out, backup = prepare(tmp_path, rounds=3, pods=pods), tmp_path / "out", tmp_path / "backup"
    (tmp_path / "stop-at-2").touch()
    assert ended(tmp_path, *run)[0] == 3
    shutil.copytree(out, backup, symlinks=True, ignore=shutil.ignore_patterns("scratch"))
    (tmp_path / "stop-at-2").rename(tmp_path / "stop-at-3")
    assert ended(tmp_path, *run)[0] == 3
    # The participants' scratch is theirs, and stays newer than the coordinator's backup.
    (out / "scratch").rename(backup / "scratch")
    shutil.rmtree(out)
    backup.rename(out)
    (tmp_path / "stop-at-3").unlink()

    code, said = ended(tmp_path, *run)
    assert code == 3, said
    assert "RoundAbandoned" in said
    assert "set spec.allowAbandonedUntil to 2" in said
    training = yaml.safe_load((tmp_path / "federation.yaml").read_text())
    training["spec"]["allowAbandonedUntil"] = 2
    (tmp_path / "federation.yaml").write_text(yaml.safe_dump(training))
    code, said = ended(tmp_path, *run)
    assert code == 0, said
    found = json.loads(ended(tmp_path, "describe", "out", "-o", "json")[1])
    assert (found["status"]["progress"], found["status"]["abandonedRounds"]) == ("2/3", [2])
    assert found["rounds"][2]["status"]["abandoned"]["reason"] == "SetChanged"
    model = load_file(out / "exchange" / found["status"]["globalModel"]["path"])
    # Rounds 1 and 3 count, and the participants' state has forgotten round 2 as well.
    np.testing.assert_allclose(model["w"], [(1 + 3) / 16, (1 + 2) / 16, 0, 0], atol=1e-6)
    assert ended(tmp_path, "models", "verify", "out", "--roster=roster.json")[0] == 0
    assert ended(tmp_path, "report", "out", "--out=report.html")[0] == 0
    page = (tmp_path / "report.html").read_text()
    assert "SetChanged" in page
    assert "round 1 + 3 updates" in page


WAITING = SCRIPT.replace(
    'assert not os.path.exists(f"stop-at-{rnd.number}")',
    """open(f"in-{rnd.number}-{rnd.participant}", "w").close()
    while os.path.exists(f"stop-at-{rnd.number}"):
        time.sleep(0.1)""",
).replace("import os", "import os, time")


@pytest.mark.release
def test_key_holders_at_sites_tell_a_restored_coordinator_that_the_set_has_changed(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("MISSING_STATE", "1:newest")  # the sites have pruned the state of round 1
    holders, out, backup = NAMES[:2], tmp_path / "out", tmp_path / "backup"
    here = {"name": "c", "identity": {"secretName": "c"}, "scratch": {"claimName": "c"}}
    participants = [*({"name": n, "site": n} for n in holders), here]
    quorum = {"minimum": 3, "deadline": "1h"}
    changes = {"retries": 2, "quorum": quorum, "allowAbandonedUntil": 2}
    prepare(tmp_path, rounds=3, participants=participants, **changes)
    (tmp_path / "train.py").write_text(WAITING)
    for name in holders:
        key = site_keys.generate_key()
        (tmp_path / f"at-{name}").mkdir()
        (tmp_path / f"at-{name}/key").write_text(key)
        site = {**ABOUT, "kind": "FederatedSite", "metadata": {"name": name}}
        site["spec"] = {"keys": [site_keys.hash_key(key)]}
        with (tmp_path / "federation.yaml").open("a") as file:
            file.write("---\n" + yaml.safe_dump(site))
    address, started = f"127.0.0.1:{local_commands.free_port()}", []

    def start(name, *words):
        with (tmp_path / f"{name}.log").open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            started.append(subprocess.Popen(command(*words), cwd=tmp_path, **streams))
        return started[-1]

    def coordinate():
        words = "federation.yaml", "--out=out", "--secret=c=c", f"--listen={address}"
        return start("run", "run", *words)

    try:
        for number in (2, 3):
            (tmp_path / f"stop-at-{number}").touch()
        coordinator = coordinate()
        for n in holders:
            words = f"--name={n}", f"--out=at-{n}", f"--identity={n}", "--scripts=.", "--yes"
            start(n, "site", "run", f"http://{address}", *words)
        until(lambda: len(list(tmp_path.glob("in-2-*"))) == 3, 120)
        shutil.copytree(out, backup, symlinks=True, ignore=shutil.ignore_patterns("*.sock"))
        (tmp_path / "stop-at-2").unlink()
        until(lambda: len(list(tmp_path.glob("in-3-*"))) == 3, 120)
        coordinator.terminate()
        coordinator.wait(30)
        shutil.rmtree(out)
        backup.rename(out)
        (tmp_path / "stop-at-3").unlink()
        assert coordinate().wait(120) == 0
    finally:
        for process in started:
            process.terminate()
        for process in started:
            process.wait(30)
    assert "KeyHoldersAway" not in (tmp_path / "run.log").read_text()
    found = json.loads(ended(tmp_path, "describe", "out", "-o", "json")[1])
    assert found["status"]["abandonedRounds"] == [2]
    assert found["rounds"][2]["status"]["abandoned"]["reason"] == "SetChanged"


@pytest.mark.release
def test_the_coordinator_is_told_of_a_bound_so_wide_that_rounding_matters(tmp_path):
    code, said = ended(tmp_path, *prepare(tmp_path, rounds=1, strategy={"normBound": 1e7}))
    assert code == 0, said
    assert "NormBoundWide" in said
