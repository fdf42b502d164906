"""On a real cluster, a small participant learns that it lost, and exports its own model."""

import pytest
from safetensors.numpy import load_file

from devcluster import stack
from tests.support import e2e
from tests.support.e2e import NAMESPACE
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

SCRIPT = """\
import os
import numpy as np
from fedtrain import rounds

target, records = {"north": (8, 1000), "south": (-2, 100)}[os.environ["WHO"]]

def evaluate(model):
    return {"loss": abs(float(model["w"][0]) - target), "samples": records}

model = {"w": np.zeros(1, np.float32)}
for rnd in rounds(model, evaluate=evaluate, files={"config.json": "{}"}):
    model["w"][:] = target
    rnd.submit(samples=records)
"""


def test_a_participant_that_lost_is_told_and_gets_its_own_model(clean_namespace, tmp_path):
    image = stack.load_controller()
    stack.install(image, namespace=NAMESPACE)
    e2e.publish_script("unequal", SCRIPT)
    participants = []
    for name in ("north", "south"):
        e2e.create_claim(f"unequal-{name}")
        own = {"env": [{"name": "WHO", "value": name}]}
        scratch = {"claimName": f"unequal-{name}"}
        participants.append({"name": name, "trainer": own, "scratch": scratch})
    spec = {
        "rounds": 2,
        "pods": "Resident",
        "weight": {"by": "Uniform"},
        "personalization": {"fineTune": {}},
        "evaluation": {"by": "Participants", "baselines": ["Initial"]},
        "participants": participants,
    }
    stack.apply(e2e.a_federation("unequal", image, script="unequal", **spec))
    e2e.reaches("unequal", "Succeeded")

    for command in ("watch", "describe"):
        printed = " ".join(e2e.fedtrain(command, "unequal").split())
        assert "south 100 2 5 0 worse than before training" in printed
        assert "--adapted" in printed
    for flags, expected in (([], 3), (["--adapted=south"], -2)):
        folder = tmp_path / str(expected)
        e2e.fedtrain("export", "unequal", folder, *flags)
        assert load_file(folder / "model.safetensors")["w"][0] == expected
