"""Builds offers with a privacy budget, and checks them against a site's privacy limit."""

from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.api.consent import Given
from fedoperator.cli import main
from fedoperator.local.folder import Folder
from fedoperator.objects.remote import Offer
from fedoperator.sites.agent import ledgers, storage
from fedoperator.sites.agent.consentfolder import ConsentFolder
from tests.support.sites.offers import NOW, an_offer

BUDGET = {"epsilon": 3, "delta": 1e-5, "rounds": 5}


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    made = Folder(tmp_path)
    with made.held():
        storage.prepare(made)
    return made


def offer(**changes: object) -> Offer:
    usual = an_offer()
    return replace(usual, task=replace(usual.task, **changes))


def privacy(*words: object) -> None:
    assert main.main(["privacy", *map(str, words)]) == 0


def lacks(folder: Folder, work: Offer) -> list[str]:
    """What keeps the work from starting at an agent that was started with --yes."""
    answer = ConsentFolder(folder.root / "consents", allows_all=True).answer(work, NOW)
    assert not answer.refusals
    return list(answer.lacks)


def withheld(folder: Folder, work: Offer) -> str | None:
    trouble = ledgers.withholding(folder, work, Given())
    return None if trouble is None else trouble.reason
