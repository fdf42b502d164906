"""`fedtrain run` sums sealed updates of participants on this machine and at sites."""

import subprocess

import pytest
import yaml

from fedoperator.protocol import keys
from fedoperator.runtime import local_commands
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sealing_commands import ABOUT, command, ended
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes
AT_SITES, HERE = ("hospital-a", "hospital-b"), "university"
SCRIPT = """\
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(100, np.float32)}
for rnd in rounds(model):
    model["w"] += 0.01
    rnd.submit(samples=10)
"""


@pytest.fixture(params=[2, pytest.param(3, marks=for_release)], ids="{} holders".format)
def training(request, tmp_path):
    """Write the training's file, its script, an identity for each participant, and a folder for the
    agent of each site. Returns the folder of the training's file."""
    secrets = {name: SecretKey.generate(name) for name in (*AT_SITES, HERE)}
    holders = list(secrets)[: request.param]
    roster = Roster.from_keys([secret.public for secret in secrets.values()], holders)
    (tmp_path / "roster.json").write_text(roster.to_json())
    for name, secret in secrets.items():
        write_identity(ParticipantIdentity(secret, roster), tmp_path / f"{name}.identity")
    sites = []
    for name in AT_SITES:
        key, out = keys.generate_key(), tmp_path / f"at-{name}"
        out.mkdir()
        (out / "key").write_text(key)
        spec = {"keys": [keys.hash_key(key)]}
        sites.append({**ABOUT, "kind": "FederatedSite", "metadata": {"name": name}, "spec": spec})
    own = {"identity": {"secretName": "own"}, "scratch": {"claimName": "own"}}
    spec = {
        "rounds": 1,
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "privacy": {"roster": roster.fingerprint, "keyHolders": holders},
        "strategy": {"normBound": 1.0},
        "weight": {"by": "Uniform"},
        "quorum": {"minimum": 3, "deadline": "1h"},
        "participants": [*({"name": n, "site": n} for n in AT_SITES), {"name": HERE, **own}],
    }
    document = {**ABOUT, "kind": "FederatedTraining", "metadata": {"name": "sealed"}, "spec": spec}
    (tmp_path / "federation.yaml").write_text(yaml.safe_dump_all([document, *sites]))
    (tmp_path / "train.py").write_text(SCRIPT)
    return tmp_path


@pytest.mark.promise
def test_hospitals_here_and_at_sites_seal_updates_and_open_the_sum(training):
    port, agents = local_commands.free_port(), []
    run = ("run", "federation.yaml", "--out", "out", f"--secret=own={HERE}.identity")
    code, said = ended(training, *run)
    assert code == 1
    assert "participants[0].site: only hospital-a can sign its updates; add --listen" in said
    try:
        for name in AT_SITES:
            options = (f"--name={name}", "--scripts=.", f"--out=at-{name}", "--yes")
            words = ("site", "run", f"http://127.0.0.1:{port}", *options)
            with (training / f"{name}.log").open("w") as log:
                told = command(*words, f"--identity={name}.identity")
                agents.append(subprocess.Popen(told, cwd=training, stdout=log, stderr=log))
        code, said = ended(training, *run, f"--listen=127.0.0.1:{port}")
    finally:
        for agent in agents:
            agent.terminate()
            agent.wait(30)
    assert code == 0, said
    assert "round 1/1  accepted 3/3" in said
    assert "NothingTrained" not in said
    code, lineage = ended(training, "models", "verify", "out", "--roster", "roster.json")
    assert "round 1: updates signed by hospital-a, hospital-b, university" in lineage
    assert "is unmasking the sum" in (training / "hospital-a.log").read_text()
