"""A check and an answer to the same request may overlap, and neither undoes the other."""

import argparse
from pathlib import Path

import pytest

from fedoperator.api.consent import CheckRequest, ConsentSpec
from fedoperator.api.consent_status import CheckReport
from fedoperator.cli import main
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.check.checks import Checks
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent.coverage import build_request
from tests.support.sites.consent_answers import NAME
from tests.support.sites.offers import NOW, an_offer

REQUEST = CheckRequest(id="check-1", allow=build_request(an_offer()))


@pytest.fixture
def consents(tmp_path: Path) -> FileConsentStore:
    store = FileConsentStore(tmp_path / "consents")
    store.check(an_offer(), NOW)
    return store


def answer_after(spec: ConsentSpec, consents: FileConsentStore, monkeypatch) -> int:
    """Run `fedtrain consent`, and save `spec` while its question is open."""
    monkeypatch.setattr("builtins.input", lambda _: consents.save(NAME, spec) or "y")
    return main.main(["consent", NAME, f"--out={consents.folder.parent}"])


@pytest.mark.parametrize(("before", "after"), [(REQUEST, None), (None, REQUEST)])
def test_an_answer_neither_revives_nor_stops_a_check(consents, monkeypatch, before, after):
    consents.save(NAME, ConsentSpec(check=before))
    assert answer_after(ConsentSpec(check=after), consents, monkeypatch) == 0
    spec = consents.read(NAME).spec
    assert spec.allow is not None
    assert spec.check == after


def test_an_old_question_does_not_undo_a_newer_refusal(consents, monkeypatch, capsys):
    refusal = ConsentSpec(refuse=an_offer().task.uid)
    assert answer_after(refusal, consents, monkeypatch) == 1
    assert "has a newer answer" in capsys.readouterr().err
    assert consents.read(NAME).spec.allow is None


def test_the_status_of_a_withdrawn_check_does_not_stay_running(consents, tmp_path):
    consents.update_status(NAME, check=CheckReport(id=REQUEST.id, message="running the script"))
    Checks().poll(argparse.Namespace(folder=RunDir(tmp_path), consents=consents), [], print)
    report = consents.read(NAME).status.check
    assert (report.id, report.state, report.reason) == (REQUEST.id, "Stopped", "Withdrawn")
