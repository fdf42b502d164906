"""Tests that the trainings at a site without Kubernetes share out its GPUs."""

import pytest

from tests.support.sites.agent import Agent, agent, over

__all__ = ["agent"]  # fixtures

pytestmark = [pytest.mark.processes, pytest.mark.release]

SCRIPT = """
import fcntl, os
import numpy as np
from fedtrain import rounds

card = open("card", "w")
fcntl.flock(card, fcntl.LOCK_EX | fcntl.LOCK_NB)
model = {"w": np.zeros(1000, np.float32)}
for rnd in rounds(model):
    model["w"] += 1
    rnd.submit(samples=1, metrics={"card": int(os.environ["CUDA_VISIBLE_DEVICES"])})
"""


def test_resident_scripts_take_turns_on_one_card_and_a_larger_task_fails(agent: Agent) -> None:
    (agent.home / "scripts" / "train.py").write_text(SCRIPT)
    agent.start("--yes", "--resident=10m", "--jobs=8", CUDA_VISIBLE_DEVICES="5")
    coordinator, offers = agent.coordinator, []
    for training, gpus in (("first", 1), ("second", 1), ("large", 2)):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(coordinator, "training", training)
            resources = {"limits": {"nvidia.com/gpu": gpus}}
            model = coordinator.model()
            offers.append(coordinator.offer("north", model, resident=True, resources=resources))
    first, second, large = (over(agent, offer) for offer in offers)
    for progress in (first, second):
        assert progress.state == "Succeeded", agent.said
        assert progress.result["metrics"]["card"] == 5
    assert (large.state, large.reason) == ("Failed", "GPUsMissing")
    assert "this machine has" not in large.message
