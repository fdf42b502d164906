"""An answer about the ledgers is reused only while they are unchanged, and not for long."""

import itertools

import pytest

from fedoperator.sites.agent.ledger import recent
from tests.support.sites.ledger_site import LedgerSite, site

pytestmark = pytest.mark.promise

__all__ = ["site"]


def test_a_limit_a_charge_or_time_voids_an_answer(site: LedgerSite, monkeypatch) -> None:
    monkeypatch.setattr(recent, "MAX_AGE", 600)
    answers, count = recent.RecentAnswers[int](), itertools.count()

    def ask(key: str = "task") -> int:
        return answers.get(site.root, key, lambda: next(count))

    assert [ask(), ask()] == [0, 1], "the ledgers of a site that is not migrated are elsewhere"
    site.end_tasks()
    assert [ask(), ask("another"), ask()] == [2, 3, 2]
    for number, limit in ((4, 5), (5, 4)):
        site.command("limit", limit)
        assert [ask(), ask()] == [number, number]
    site.train(site.start())
    site.end_tasks()
    assert ask() == 6
    monkeypatch.setattr(recent, "MAX_AGE", 0)
    assert ask() == 7
