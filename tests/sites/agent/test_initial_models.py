"""A script's initial model has no noise, so the owner is told of it, and only one leaves."""

import json
import shutil

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.api.recipe import build_command
from fedoperator.sites.records.consent import prompt, specs
from fedtrain.contract import Role
from tests.support.sites.agent import SCRIPT, Agent, agent, over, reason
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_page import OwnedSite, site

pytestmark = pytest.mark.promise

__all__ = ["agent", "site"]  # fixtures

BUDGET = {"budget": {"epsilon": 3, "delta": 1e-5, "rounds": 5}}


@pytest.mark.parametrize("task", [{}, BUDGET], ids=["plain", "budget"])
@pytest.mark.parametrize(
    ("command", "says"),
    [(["python", "a.py"], "once and without noise"), (build_command("SFT"), "without your data")],
)
def test_the_request_lists_the_initial_model(site: OwnedSite, task, command, says) -> None:
    found = site.consents.check(an_offer(task, command=command, args=[]), NOW).consent
    lines = prompt.format_request(found, specs.allow_spec(found, NOW), "a")
    assert says in " ".join(" ".join(lines).split()).partition("Sends")[2]
    page = site.read().partition("What would leave")[2].partition("How it is protected")[0]
    assert page.count(says) == 1


@pytest.mark.processes
def test_a_site_sends_the_same_initial_model_or_none(agent: Agent) -> None:
    coordinator = agent.coordinator
    script = SCRIPT.replace("np.zeros(1000, np.float32)", "np.random.default_rng().random(9, 'f')")
    wait = "\nfor _ in range(600):\n    time.sleep(0 if os.path.exists('../go') else 0.1)\nmodel ="
    (agent.home / "scripts" / "train.py").write_text(script.replace("\nmodel =", wait))

    def ask(attempt: int):
        return coordinator.offer("north", None, role=Role.INIT, number=0, attempt=attempt)

    together = ask(1), ask(2)
    agent.start("--yes")
    until(lambda: all((agent.out / "children" / one.id).exists() for one in together), 60)
    (agent.home / "go").touch()
    assert sorted(over(agent, one).reason for one in together) == ["", "InitialModelSent"]

    agent.stop()
    agent.start("--yes")
    assert over(agent, ask(3)).state == "Succeeded"
    first, again = sorted(coordinator.root.glob("global/0/[0-9]/model.safetensors"))
    assert first.read_bytes() == again.read_bytes()
    assert json.loads(again.with_name("manifest.json").read_text())["n"] == 3

    shutil.rmtree(agent.out / "exchange" / coordinator.root.name / "global/0/3")
    last = ask(4)
    until(lambda: reason(agent, last) == "InitialModelSent", 60)
    assert not (agent.out / "children" / last.id).exists()
