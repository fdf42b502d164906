"""A running agent sends nothing beyond the owner's privacy limit, even with --yes."""

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.cli import main
from fedtrain.privacy import ledger
from tests.support.sites.agent import SCRIPT, Agent, agent, over, reason

__all__ = ["agent"]

pytestmark = [pytest.mark.processes, pytest.mark.promise]

WAITS = """\
    open("began", "w").close()
    for _ in range(1200):
        if not os.path.exists("go-on"):
            time.sleep(0.05)
    model["w"] += 1
"""


def test_a_limit_withholds_running_work_and_stops_new_work_until_it_is_allowed(
    agent: Agent,
) -> None:
    scripts, site = agent.home / "scripts", agent.out / "scratch"
    (scripts / "train.py").write_text(SCRIPT.replace('    model["w"] += 1\n', WAITS))
    model = agent.coordinator.model()
    first = agent.coordinator.offer("north", model)
    agent.start("--yes")
    until((scripts / "began").exists, 60)
    assert main.main(["privacy", "limit", "1", "--folder", str(site)]) == 0
    (scripts / "go-on").touch()
    assert over(agent, first).reason == "BudgetRequired"
    assert not list(agent.coordinator.root.rglob("update.safetensors"))

    second = agent.coordinator.offer("north", model, attempt=2)
    until(lambda: reason(agent, second) == "SiteNotReady", 60)
    assert main.main(["privacy", "allow", second.task.uid, "--folder", str(site)]) == 0
    assert over(agent, second).state == "Succeeded"
    (entry,) = ledger.read(agent.out / "privacy-ledgers" / "default" / "north").unbounded
    assert entry.training == second.task.training
