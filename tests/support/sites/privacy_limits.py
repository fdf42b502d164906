"""Builds offers with a privacy budget, and checks them against a site's privacy limit."""

from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.cli import main
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import privacy_ledgers
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records import storage
from tests.support.sites.blocker_lines import why_no_consent, why_not_ready
from tests.support.sites.offers import NOW, an_offer

BUDGET = {"epsilon": 3, "delta": 1e-5, "rounds": 5}


@pytest.fixture
def folder(tmp_path: Path) -> RunDir:
    made = RunDir(tmp_path)
    with made.lock():
        storage.prepare(made)
    return made


def offer(**changes: object) -> Offer:
    usual = an_offer()
    return replace(usual, task=replace(usual.task, **changes))


def privacy(*words: object) -> None:
    assert main.main(["privacy", *map(str, words)]) == 0


def lacks(folder: RunDir, work: Offer) -> list[str]:
    """What keeps the work from starting at an agent that was started with --yes."""
    answer = FileConsentStore(folder.root / "consents", allow_all=True).check(work, NOW)
    assert not why_no_consent(answer)
    return list(why_not_ready(answer))


def withheld(folder: RunDir, work: Offer) -> str | None:
    trouble = privacy_ledgers.clear_upload(folder, work, SiteSettings())
    return None if trouble is None else trouble.reason
