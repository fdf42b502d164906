"""`fedtrain site run` does the work that a real gateway offers, and leaves nothing behind."""

import io
import json
import os
import pty
import resource
import select
import shutil
import signal
import stat
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from benchmarks.harness.coordinator import until
from fedoperator.cli import main
from fedoperator.protocol import keys
from fedoperator.protocol.offers import Offer
from fedtrain.contract import Role
from tests.support.sites.agent import SCRIPT, Agent, agent, is_over, over, pause_process, reason
from tests.support.sites.shifted_clock import ahead

__all__ = ["agent"]  # fixtures

pytestmark = pytest.mark.processes


@pytest.mark.smoke
def test_the_agent_makes_trains_and_evaluates_models(agent: Agent) -> None:
    model = agent.coordinator.model()
    offers = [
        agent.coordinator.offer("north", None, role=Role.INIT, number=0, attempt=2),
        agent.coordinator.offer("north", model),
        agent.coordinator.offer("north", model, role=Role.EVALUATE, number=0),
    ]
    agent.start("--yes")
    assert [over(agent, offer).state for offer in offers] == ["Succeeded"] * 3
    until(lambda: agent.said.count(" sent ") == 3)
    does = "is creating the initial model", "is training", "is evaluating the global model"
    for line in (*does, "is downloading the global model"):
        assert agent.said.count(f": north {line}") == 1, agent.said
    agent.stop()
    assert agent.processes == []


@pytest.mark.release
@pytest.mark.real_python
@pytest.mark.linux
def test_killed_at_every_stage_it_sends_the_output_in_the_end(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    child = agent.out / "children" / offer.id / "child.json"
    stages: list[Callable[[], object]] = [
        lambda: list(agent.out.glob("exchange/*/global/*/*")),
        lambda: agent.processes,
        lambda: child.exists() and "Succeeded" in child.read_text(),
        lambda: list(agent.out.glob("sent/*")),
    ]
    for is_reached in stages:
        agent.start("--yes")
        until(lambda reached=is_reached: reached() or is_over(agent, offer), 60)
        agent.stop(signal.SIGKILL)
    agent.start("--yes")
    assert over(agent, offer).state == "Succeeded"
    assert (agent.coordinator.root / offer.task.output / "update.safetensors").exists()


@pytest.mark.release
def test_a_model_that_a_disk_has_damaged_is_fetched_again(agent: Agent) -> None:
    model = agent.coordinator.model()
    agent.start("--yes")
    assert over(agent, agent.coordinator.offer("north", model)).state == "Succeeded"
    (file,) = agent.out.glob("exchange/*/global/*/*/model.safetensors")
    data = file.read_bytes()
    file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    second = agent.coordinator.offer("north", model, attempt=2)
    assert over(agent, second).reason == "BaseDigestMismatch"
    third = agent.coordinator.offer("north", model, attempt=3)
    assert over(agent, third).state == "Succeeded"
    assert file.read_bytes() == data


@pytest.mark.release
def test_a_new_gateway_hears_of_work_that_continued_without_it(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", SLEEP="3")
    until(lambda: "is training" in agent.said)
    agent.coordinator.kill()
    child = agent.out / "children" / offer.id / "child.json"
    until(lambda: "Succeeded" in child.read_text())
    agent.coordinator.start()
    assert over(agent, offer).state == "Succeeded"


@pytest.mark.release
@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
@pytest.mark.system
def test_a_site_whose_clock_is_a_day_ahead_works_as_usual(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", **ahead(agent.home, 24 * 3600))
    assert over(agent, offer).state == "Succeeded"
    child = json.loads((agent.out / "children" / offer.id / "child.json").read_text())
    assert datetime.fromisoformat(child["createdAt"]) > datetime.now(UTC) + timedelta(hours=23)


@pytest.mark.promise
def test_the_text_of_an_exception_stays_at_the_site(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", RAISES="1")
    progress = over(agent, offer)
    assert (progress.state, progress.reason) == ("Failed", "ScriptFailed")
    assert "Ada" not in (agent.coordinator.home(offer) / "state.json").read_text()
    until(lambda: "patient Ada is missing" in agent.said)


@pytest.mark.promise
@pytest.mark.linux
def test_withdrawn_work_ends_and_its_files_go(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", SLEEP="60")
    until(lambda: agent.processes, 30)
    agent.coordinator.withdraw(offer)
    until(lambda: not agent.processes, 30)
    until(lambda: not list((agent.out / "children").iterdir()))
    # The launcher may have had time to report progress, in files that the next task replaces.
    left = (agent.out / "exchange").glob("*/updates/north/*")
    assert [path for path in left if not path.name.startswith(".progress-")] == []


def test_the_first_start_makes_a_key_and_prints_its_site(agent: Agent) -> None:
    shutil.rmtree(agent.out)
    agent.start()
    until(lambda: "rejected the site's key" in agent.said)
    key = agent.out / "key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert stat.S_IMODE(agent.out.stat().st_mode) == 0o700
    document = yaml.safe_load(agent.said.partition("---\n")[2].partition("\n\n")[0])
    assert document["kind"] == "FederatedSite"
    assert document["metadata"] == {"name": "north"}
    assert document["spec"]["keys"] == [keys.hash_key(key.read_text().strip())]
    agent.coordinator.keys["north"] = key.read_text().strip()
    agent.coordinator.know()
    until(lambda: "connected to the gateway as north" in agent.said)


def wait_until_ready(agent: Agent, offer: Offer) -> None:
    """Only after this report does a refusal count as a withdrawal."""
    until(lambda: (progress := agent.coordinator.progress(offer)) and progress.state == "Ready", 30)


def consent(agent: Agent, *options: str) -> None:
    """Answer the request for consent with `fedtrain consent`, as the owner of the data."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", io.StringIO("yes\n"))
        assert main.main(["consent", "digits.north", f"--out={agent.out}", *options]) == 0


@pytest.mark.smoke
@pytest.mark.promise
@pytest.mark.linux
def test_nothing_runs_before_consent_and_withdrawn_consent_ends_it(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start(SLEEP="60")
    until(lambda: reason(agent, offer) == "ConsentMissing")
    assert f"on the web page (`fedtrain ui --out {agent.out}`)" in agent.said
    assert f"or run `fedtrain consent digits.north --out {agent.out}`" in agent.said
    assert agent.processes == []
    assert not list(agent.out.glob("exchange/*"))
    consent(agent)
    until(lambda: agent.processes, 30)
    wait_until_ready(agent, offer)
    consent(agent, "--refuse")
    until(lambda: reason(agent, offer) == "ConsentWithdrawn", 30)
    until(lambda: not agent.processes, 30)
    assert not list(agent.coordinator.root.glob("updates/north/*/*"))


@pytest.mark.promise
def test_another_command_runs_only_after_new_consent(agent: Agent) -> None:
    model = agent.coordinator.model()
    agent.start()
    first = agent.coordinator.offer("north", model)
    until(lambda: reason(agent, first) == "ConsentMissing")
    consent(agent)
    assert over(agent, first).state == "Succeeded"
    command = "python", "train.py", "--again"
    second = agent.coordinator.offer("north", model, attempt=2, command=command)
    until(lambda: reason(agent, second) == "ConsentMissing")
    progress = agent.coordinator.progress(second)
    assert progress is not None
    assert progress.message.startswith('command: the request has ["python", "train.py", "--again"]')
    assert agent.processes == []


@pytest.mark.promise
def test_withdrawing_consent_during_an_upload_stops_it(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    child = agent.out / "children" / offer.id / "child.json"
    gateway = agent.coordinator.process
    assert gateway is not None
    script = SCRIPT.replace("time.sleep(", "while not os.path.exists('../go'): time.sleep(")
    (agent.home / "scripts/train.py").write_text(script)
    agent.start("--yes", SLEEP="0.05")
    wait_until_ready(agent, offer)
    with pause_process(gateway):
        (agent.home / "go").touch()
        until(lambda: "Succeeded" in child.read_text(), 30)
        consent(agent, "--refuse")
        until(lambda: not child.exists())
    until(lambda: "ConsentWithdrawn" in (agent.coordinator.home(offer) / "state.json").read_text())
    assert not list(agent.coordinator.root.glob("updates/north/*/1"))


@pytest.mark.release
def test_a_second_agent_is_refused_and_ctrl_c_ends_the_first_even_if_the_gateway_hangs(
    agent: Agent,
) -> None:
    first = agent.start("--yes")
    until(lambda: "connected" in agent.said and agent.said.endswith("\n"))
    before = agent.said
    assert agent.start("--yes").wait(timeout=30) == 1
    added = agent.said.removeprefix(before)
    assert "another `fedtrain site run`" in added
    assert len(added.splitlines()) == 1
    assert agent.coordinator.process is not None
    agent.coordinator.process.send_signal(signal.SIGSTOP)
    agent.coordinator.offer("north", agent.coordinator.model())
    first.send_signal(signal.SIGINT)
    assert first.wait(timeout=10) == 130
    assert "run the same command again to resume" in agent.said


@pytest.mark.release
@pytest.mark.real_python
@pytest.mark.linux
def test_a_full_disk_ends_the_agent_with_a_message(agent: Agent) -> None:
    process = agent.start("--yes")
    until(lambda: "connected" in agent.said)
    # The agent can write no file above 500 bytes, and the request for consent is larger.
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (500, 500))
    agent.coordinator.offer("north", agent.coordinator.model())
    assert process.wait(timeout=30) == 1
    # Before that, it may warn of the folders that other tests have had at this gateway.
    (last,) = agent.said.partition("connected")[2].splitlines()[1:]
    assert last.startswith("no space is left in")


def test_on_a_terminal_the_agent_asks_and_saves_the_answer(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    ours, theirs = pty.openpty()
    agent.start(terminal=theirs)
    said = b""
    while b"Allow?" not in said:
        assert select.select([ours], [], [], 30)[0], said
        said += os.read(ours, 4096)
    assert b"python train.py" in said
    assert agent.processes == []
    os.write(ours, b"y\n")
    assert over(agent, offer).state == "Succeeded"
    os.close(ours)
    os.close(theirs)


@pytest.mark.promise
@pytest.mark.linux
def test_a_refusal_ends_work_whose_offer_the_coordinator_has_made_unreadable(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", SLEEP="600")
    until(lambda: agent.processes, 30)
    agent.coordinator.kill()
    answer = json.dumps({"mark": "1", "work": {offer.id: {"offer": {"version": 99}}}}).encode()

    def answer_as_a_dishonest_gateway() -> bool:
        if select.select([agent.coordinator.listening], [], [], 1)[0]:
            with agent.coordinator.listening.accept()[0] as connection:
                connection.settimeout(30)
                connection.recv(65536)
                connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + answer)
        return "rejected the offer" in agent.said

    try:
        until(answer_as_a_dishonest_gateway, 30)
        consent(agent, "--refuse")
        until(lambda: not agent.processes, 30)
    finally:
        agent.coordinator.start()
