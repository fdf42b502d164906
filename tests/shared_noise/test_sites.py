"""Three sites train with shared noise, each under one consent for all of its tasks."""

import contextlib
import subprocess

import pytest
import yaml

from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from fedoperator.sites.records.audit import decisions, log
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sealing_commands import ABOUT, command, ended
from tests.support.sites.shared_noise import HOLDERS, PARTIES, SCRIPT

pytestmark = [pytest.mark.processes, pytest.mark.release]


def write_federation(folder):
    secrets = [SecretKey.generate(name) for name in PARTIES]
    roster = Roster.from_keys([secret.public for secret in secrets], HOLDERS, colluders=1)
    privacy = {"budget": {"epsilon": 3, "delta": 1e-5}, "noise": "Shared"}
    spec = {
        "rounds": 2,
        "pods": "Resident",
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "privacy": {**privacy, "roster": roster.fingerprint, "keyHolders": list(HOLDERS)},
        "strategy": {"name": "FedAdam"},
        "quorum": {"minimum": 3, "deadline": "1h"},
        "participants": [{"name": name, "site": name} for name in PARTIES],
    }
    objects = [("FederatedTraining", "shared", spec)]
    for name, secret in zip(PARTIES, secrets, strict=True):
        write_identity(ParticipantIdentity(secret, roster), folder / f"{name}.identity")
        (folder / name).mkdir()
        (folder / name / "key").write_text(key := keys.generate_key())
        objects.append(("FederatedSite", name, {"keys": [keys.hash_key(key)]}))
    documents = [ABOUT | {"kind": k, "metadata": {"name": n}, "spec": s} for k, n, s in objects]
    (folder / "federation.yaml").write_text(yaml.safe_dump_all(documents))
    (folder / "scripts").mkdir()
    (folder / "scripts/train.py").write_text(SCRIPT)


def test_one_consent_covers_the_training_and_the_holders_agents_record_each_round(tmp_path):
    write_federation(tmp_path)
    address = f"127.0.0.1:{local_commands.free_port()}"
    with contextlib.ExitStack() as running:
        for name in PARTIES:
            words = ["site", "run", f"http://{address}", f"--name={name}", f"--out={name}", "--yes"]
            words += ["--scripts=scripts", f"--identity={name}.identity", "--resident=10m"]
            running.callback(processes.kill, str(tmp_path / name / "children"))
            agent = subprocess.Popen(command(*words), cwd=tmp_path, stdin=subprocess.DEVNULL)
            running.callback(agent.wait, 60)
            running.callback(agent.terminate)
        code, said = ended(tmp_path, "run", "federation.yaml", "--out=out", f"--listen={address}")
    assert code == 0, said
    assert "round 2/2  accepted 3/3" in said
    for name in PARTIES:
        entries = log.read_entries(tmp_path / name)
        (given,) = (one for one in entries if one["event"].startswith("consent"))
        assert given["event"] == decisions.GIVEN
        assert given["allow"]["sharedNoise"] == {"sampleRate": 0.25, "rounds": 2}
        assert len(list((tmp_path / name).glob("opened/*"))) == (2 if name in HOLDERS else 0)
