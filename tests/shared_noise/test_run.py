"""`fedtrain run` trains with shared noise, and the model's lineage can be verified."""

import pytest
import yaml

from fedoperator.runtime.run_directory import RunDir
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sealing_commands import ABOUT, ended

pytestmark = [pytest.mark.processes, pytest.mark.promise, pytest.mark.smoke]
NAMES = ("north", "south", "west")
SCRIPT = """\
import torch
from fedtrain import rounds

model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
data = torch.utils.data.TensorDataset(torch.ones(90, 1))
for rnd in rounds(model, optimizer=optimizer):
    assert rnd.number == 1 or model.weight.item() > 0, "the step goes against the gradient"
    loss = lambda model, record: (model(record[0]) - 5).square().sum()
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None, steps=20)
    rnd.submit(samples=len(data))
"""


def test_three_participants_with_few_people_train_a_model_together(tmp_path):
    secrets = {name: SecretKey.generate(name) for name in NAMES}
    roster = Roster.from_keys([secret.public for secret in secrets.values()], NAMES[:2], 3, 1)
    (tmp_path / "roster.json").write_text(roster.to_json())
    for name, secret in secrets.items():
        write_identity(ParticipantIdentity(secret, roster), tmp_path / name)
    privacy = {"budget": {"epsilon": 3, "delta": 1e-5}, "noise": "Shared"}
    spec = {
        "rounds": 2,
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "privacy": {**privacy, "roster": roster.fingerprint, "keyHolders": list(NAMES[:2])},
        "strategy": {"name": "FedAdam"},
        "quorum": {"minimum": 3},
        "participants": [
            {"name": name, "identity": {"secretName": name}, "scratch": {"claimName": name}}
            for name in NAMES
        ],
    }
    document = {**ABOUT, "kind": "FederatedTraining", "metadata": {"name": "shared"}, "spec": spec}
    (tmp_path / "federation.yaml").write_text(yaml.safe_dump(document))
    (tmp_path / "train.py").write_text(SCRIPT)
    identities = (f"--secret={name}={name}" for name in NAMES)
    code, said = ended(tmp_path, "run", "federation.yaml", "--out", "out", *identities)
    assert code == 0, said
    assert "round 2/2  accepted 3/3" in said
    known = RunDir(tmp_path / "out").read_training().status.guarantee
    assert (known.minimum, known.colluders, known.caveat) == (3, 1, None)
    code, lineage = ended(tmp_path, "models", "verify", "out", "--roster", "roster.json")
    assert code == 0, lineage
    assert "round 2: updates signed by north, south, west" in lineage
