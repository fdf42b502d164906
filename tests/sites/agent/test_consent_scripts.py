"""Without Kubernetes, a consent covers the content of the scripts."""

import io
import os
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.cli import main
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent.script_digests import SCRIPTS_CHANGED, SiteScripts
from tests.support.sites.agent import SCRIPT, Agent, agent, over, reason
from tests.support.sites.blocker_lines import why_no_consent
from tests.support.sites.consent_answers import NAME, answers
from tests.support.sites.offers import NOW, a_consent, an_offer
from tests.support.tiers import for_release

pytestmark = pytest.mark.promise

__all__ = ["agent"]  # fixtures


@pytest.fixture
def consents(tmp_path: Path) -> FileConsentStore:
    (tmp_path / "train.py").write_text("first")
    scripts = SiteScripts(tmp_path, tmp_path / "out")
    return FileConsentStore(tmp_path / "out/consents", scripts=scripts)


def test_a_changed_script_is_asked_for_again(consents, tmp_path, monkeypatch, capsys) -> None:
    consents.check(an_offer(), NOW)
    answers(monkeypatch, "y\ny\n")
    consents.prompt(an_offer())
    assert not why_no_consent(consents.check(an_offer(), NOW))
    (tmp_path / "train.py").write_text("second")
    assert why_no_consent(consents.check(an_offer(), NOW)) == [
        SCRIPTS_CHANGED,
        "train.py has changed",
    ]
    consents.prompt(an_offer())
    assert "train.py has changed" in capsys.readouterr().out
    assert not why_no_consent(consents.check(an_offer(), NOW))


def test_a_change_while_the_question_is_open_is_not_allowed_unseen(consents, tmp_path, monkeypatch):
    consents.check(an_offer(), NOW)
    monkeypatch.setattr("builtins.input", lambda _: (tmp_path / "a.py").touch() or "y")
    consents.prompt(an_offer())
    assert why_no_consent(consents.check(an_offer(), NOW)) == [SCRIPTS_CHANGED, "a.py is new"]


def test_a_consent_without_digests_stays_valid(consents, tmp_path) -> None:
    consents.save(NAME, a_consent().spec)
    assert not why_no_consent(consents.check(an_offer(), NOW))
    (tmp_path / "train.py").write_text("second")
    assert not why_no_consent(consents.check(an_offer(), NOW))


def test_yes_accepts_a_change_without_stopping_a_running_task(consents, tmp_path) -> None:
    consents.allow_all = True
    before = consents.check(an_offer(), NOW).consent.spec.allow.scripts
    (tmp_path / "train.py").write_text("second")
    decision = consents.check(an_offer(), NOW, is_newest=False)
    assert not why_no_consent(decision)
    assert decision.consent.spec.allow.scripts["train.py"] != before["train.py"]


def test_the_folder_of_the_answer_is_data(consents, tmp_path, monkeypatch) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/export.py").write_text("first")
    consents.check(an_offer(), NOW)
    answers(monkeypatch, f"y {tmp_path / 'data'}\n")
    consents.prompt(an_offer())
    (tmp_path / "data/export.py").write_text("second")
    assert not why_no_consent(consents.check(an_offer(), NOW))


def test_a_script_in_the_data_folder_stays_covered(consents, tmp_path, monkeypatch) -> None:
    (tmp_path / "study").mkdir()
    for name in ("train.py", "net.py"):
        (tmp_path / "study" / name).write_text("first")
    offer = an_offer(command=["python", "study/train.py"])
    consents.check(offer, NOW)
    answers(monkeypatch, f"y {tmp_path / 'study'}\n")
    consents.prompt(offer)
    assert not why_no_consent(consents.check(offer, NOW))


def test_the_coordinator_cannot_declare_code_to_be_data(consents, tmp_path) -> None:
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib/net.py").touch()
    offer = an_offer(env=[{"name": "DATA", "value": str(tmp_path / "lib")}])
    assert "lib/net.py" in consents.check(offer, NOW).consent.status.asked.scripts


def test_a_file_name_that_is_not_utf8_can_be_allowed(consents, tmp_path) -> None:
    (tmp_path / os.fsdecode(b"\xff\n.py")).touch()
    consents.allow_all = True
    assert not why_no_consent(consents.check(an_offer(), NOW))
    assert len(consents.read(NAME).spec.allow.scripts) == 2


@pytest.mark.processes
@pytest.mark.parametrize("resident", [True, pytest.param(False, marks=for_release)])
@pytest.mark.linux
def test_no_changed_script_runs_and_only_the_site_learns_its_name(
    agent: Agent, resident: bool, monkeypatch, capsys
) -> None:
    def allow() -> None:
        monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
        assert main.main(["consent", "digits.north", f"--out={agent.out}"]) == 0

    gateway, script = agent.coordinator, agent.home / "scripts/train.py"
    model = gateway.model()
    first = gateway.offer("north", model, resident=resident)
    agent.start("--resident=10m")
    until(lambda: reason(agent, first) == "ConsentMissing", 30)
    allow()
    assert gateway.url in capsys.readouterr().out
    assert over(agent, first).state == "Succeeded"
    assert bool(agent.processes) == resident
    script.write_text(SCRIPT.replace("samples=10", "samples=11"))
    until(lambda: not agent.processes, 30)
    second = gateway.offer("north", model, number=2, resident=resident)
    until(lambda: reason(agent, second) == "ConsentMissing", 30)
    assert gateway.progress(second).message == SCRIPTS_CHANGED
    assert "train.py has changed" in agent.said
    assert not agent.processes
    assert main.main(["describe", str(agent.out)]) == 0
    described = capsys.readouterr().out
    assert "Agent:       running" in described
    assert "Blocked by:  train.py has changed" in described
    allow()
    assert over(agent, second).result["samples"] == 11
    assert main.main(["logs", str(agent.out), "--round=2"]) == 0
