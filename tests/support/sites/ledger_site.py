"""A site's ledgers in this process: the agent's part, and the library's part in a task."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import privacy_ledgers
from fedoperator.sites.agent.ledger import copies
from fedoperator.sites.records import storage
from fedoperator.sites.records.ledger.location import Location
from fedtrain.contract import LEDGER_ENV, SCRATCH_ENV
from fedtrain.privacy import ledger
from fedtrain.privacy.budget import AttemptBudget
from tests.support.sites.privacy_limits import BUDGET, offer, privacy


class LedgerSite:
    """`given` is what the owner's consents give to every task."""

    def __init__(self, root: Path) -> None:
        self.root, self.folder, self.given = root, RunDir(root), SiteSettings()
        with self.folder.lock():
            storage.prepare(self.folder)
        self.said: list[str] = []
        self.copies = copies.LedgerCopies(self.folder, lambda *_: None, self.said.append)

    def restart(self) -> None:
        """Start a new agent, which finds none of the last one's workloads."""
        self.copies = copies.LedgerCopies(self.folder, lambda *_: None, self.said.append)
        self.end_tasks()

    def end_tasks(self) -> None:
        assert self.copies.poll({}) == ""

    def command(self, *words: object) -> None:
        privacy(*words, "--folder", self.root / "scratch")

    def start(self, **changes: object) -> Offer:
        work = offer(**{"budget": BUDGET, "round": 1, **changes})
        assert self.copies.hand_out(work, self.given) is None
        return work

    def copy(self, work: Offer) -> Path:
        return self.root / copies.copy_path(work, self.given)

    @contextmanager
    def inside(self, work: Offer, scratch: Path | None = None) -> Iterator[AttemptBudget]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(SCRATCH_ENV, str(scratch or self.folder.scratch(work.task.participant)))
            patch.setenv(LEDGER_ENV, str(self.copy(work)))
            yield AttemptBudget(work.task, None)

    def train(self, work: Offer, *, is_old: bool = False, scratch: Path | None = None) -> Offer:
        """Charge a round to the task's copy; `is_old` leaves out what only 0.3.0 writes."""
        with self.inside(work, scratch) as budget:
            line = budget.plan(2000, 64, 1)
            if is_old:
                ledger.update(self.copy(work), lambda now: replace(now, lines=(*now.lines, line)))
            else:
                budget.spend(line)
        return work

    def withheld(self, work: Offer) -> str | None:
        problem = privacy_ledgers.clear_upload(self.folder, work, self.given)
        return None if problem is None else problem.reason

    @property
    def known(self) -> ledger.Ledger:
        return ledger.read(Location(self.root).folder)

    @property
    def lines(self) -> list[ledger.LedgerLine]:
        return [line for part in self.known.site for line in part.lines]


@pytest.fixture
def site(tmp_path: Path) -> LedgerSite:
    return LedgerSite(tmp_path / "site")
