"""A slow site gets more time under secure aggregation, even with the last release's agent."""

import json
import os
import subprocess

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

from fedoperator.protocol import keys as site_keys
from fedoperator.runtime import local_commands
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.releases import LATEST, unpack_release
from tests.support.sealing_commands import ABOUT, command, ended

pytestmark = [pytest.mark.processes, pytest.mark.release]

HOLDERS = ["a", "b"]
SCRIPT = """\
import time
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
for rnd in rounds(model):
    assert rnd.deadline == 20
    if rnd.participant == "slow":
        time.sleep(65)  # long enough for the gateway to confirm that it is overdue
        model["w"] += 0.375
    rnd.submit(samples=10)
"""


def write_training(folder):
    keys = {name: SecretKey.generate(name) for name in (*HOLDERS, "slow")}
    roster = Roster.from_keys([key.public for key in keys.values()], HOLDERS)
    for name, key in keys.items():
        write_identity(ParticipantIdentity(key, roster), folder / name)
    site_key = site_keys.generate_key()
    for path, text in {"site/key": site_key, "own/train.py": SCRIPT, "train.py": SCRIPT}.items():
        (folder / path).parent.mkdir(exist_ok=True)
        (folder / path).write_text(text)
    here = [
        {"name": n, "identity": {"secretName": n}, "scratch": {"claimName": n}} for n in HOLDERS
    ]
    spec = {
        "rounds": 2,
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "privacy": {"roster": roster.fingerprint, "keyHolders": HOLDERS},
        "strategy": {"normBound": 1.0},
        "weight": {"by": "Uniform"},
        "quorum": {"minimum": 3, "deadline": "20s"},
        "participants": [*here, {"name": "slow", "site": "slow"}],
    }
    objects = [
        ("FederatedTraining", "study", spec),
        ("FederatedSite", "slow", {"keys": [site_keys.hash_key(site_key)]}),
    ]
    documents = [{**ABOUT, "kind": k, "metadata": {"name": n}, "spec": s} for k, n, s in objects]
    (folder / "federation.yaml").write_text(yaml.safe_dump_all(documents))


def test_the_update_of_a_longer_attempt_is_summed_with_the_earlier_ones(tmp_path):
    write_training(tmp_path)
    address = f"127.0.0.1:{local_commands.free_port()}"
    flags = ["--name=slow", "--out=site", "--identity=slow", "--scripts=own", "--yes"]
    agent = subprocess.Popen(
        command("site", "run", f"http://{address}", *flags),
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": unpack_release(LATEST, tmp_path / "released")},
        stdin=subprocess.DEVNULL,
    )
    try:
        secrets = [f"--secret={name}={name}" for name in HOLDERS]
        run = command("run", "federation.yaml", "--out=out", f"--listen={address}", *secrets)
        subprocess.run(run, cwd=tmp_path, timeout=700, check=True)
    finally:
        agent.terminate()
        agent.wait(30)
    found = json.loads(ended(tmp_path, "describe", "out", "-o", "json")[1])
    tasks = [task for rnd in found["rounds"][1:] for task in rnd["status"]["participants"]]
    first, second = (task["attempt"] for task in tasks if task["name"] == "slow")
    assert first > second
    model = load_file(tmp_path / "out/exchange" / found["status"]["globalModel"]["path"])
    np.testing.assert_allclose(model["w"], 2 * 0.375 / 3, atol=1e-5)
