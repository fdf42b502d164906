"""No restart of the agent throws away a finished update, or trains its task again."""

import shutil
import signal
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml

from benchmarks.harness.coordinator import until
from devcluster.ports import free_ports
from fedoperator.protocol import keys
from tests.support.sites.agent import SCRIPT, Agent, agent, over
from tests.support.sites.http_proxy import Request, http_proxy
from tests.support.sites.terminals import Terminal

__all__ = ["agent"]  # fixtures

pytestmark = pytest.mark.processes

COUNTING_SCRIPT = SCRIPT.replace(
    '    model["w"] += 1\n',
    '    model["w"] += 1\n    with open("trained", "a") as file:\n        file.write("x")\n',
)


def refuse_updates(request: Request) -> int | None:
    return 403 if "-train-" in request.path and "/output" in request.path else None


@pytest.mark.release
@pytest.mark.real_python
@pytest.mark.parametrize("saw_the_end", [True, False])
def test_a_new_agent_sends_the_update_that_a_killed_one_left(
    agent: Agent, saw_the_end: bool
) -> None:
    (agent.home / "scripts/train.py").write_text(COUNTING_SCRIPT)
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    with http_proxy(agent.coordinator.listening.getsockname()[1], refuse_updates) as proxy:
        agent.url = proxy.url
        agent.start("--yes")
        until(lambda: proxy.refused, 60)
        agent.stop(signal.SIGKILL)
        if not saw_the_end:  # as if it had been killed just after the script published its update
            shutil.rmtree(agent.out / "children" / offer.id)
        proxy.refuse = lambda _: None
        agent.start("--yes")
        assert over(agent, offer).state == "Succeeded"
    assert (agent.home / "scripts/trained").read_text() == "x"


@pytest.mark.release
def test_a_restart_during_an_overdue_upload_does_not_fail_the_training(tmp_path: Path) -> None:
    (port,), key = free_ports(1), keys.generate_key()
    spec = {
        "rounds": 1,
        "trainer": {"image": "none", "command": ["python", "train.py"]},
        "participants": [{"name": "north", "site": "north"}],
        "quorum": {"minimum": 1, "deadline": "12s", "onMiss": "Fail"},
    }
    documents = [
        {"apiVersion": "fedtrain.dev/v1alpha1", "kind": kind, "metadata": {"name": name}} | body
        for kind, name, body in (
            ("FederatedTraining", "digits", {"spec": spec}),
            ("FederatedSite", "north", {"spec": {"keys": [keys.hash_key(key)]}}),
        )
    ]
    (tmp_path / "digits.yaml").write_text(yaml.safe_dump_all(documents))
    (tmp_path / "train.py").write_text(COUNTING_SCRIPT)
    (tmp_path / "north").mkdir()
    (tmp_path / "north/key").write_text(key)

    def read_task() -> dict[str, str]:
        record = yaml.safe_load((tmp_path / "run/rounds/digits-00001.yaml").read_text())
        return record["status"]["participants"][0]

    def is_overdue() -> bool:
        started_at = datetime.fromisoformat(str(read_task()["startedAt"]))
        return datetime.now(UTC) - started_at > timedelta(seconds=13)

    command = f"fedtrain run digits.yaml --out run --listen 127.0.0.1:{port}"
    with Terminal(command, tmp_path) as coordinator, http_proxy(port, refuse_updates) as proxy:
        coordinator.shows("listen")
        command = f"fedtrain site run {proxy.url} --name north --scripts . --out north --yes"
        with Terminal(command, tmp_path) as first:
            first.shows("cannot upload")
            until(is_overdue, 60)
        with Terminal(command, tmp_path) as second:
            # The proxy keeps refusing, so that the update cannot overtake the agent's first report.
            until(lambda: "cannot upload" in second.text or coordinator.process.poll(), 60)
            proxy.refuse = lambda _: None
            assert coordinator.ends() == 0, coordinator.text
    assert (read_task()["state"], read_task()["attempt"]) == ("Accepted", 1)
    assert (tmp_path / "trained").read_text() == "x"
