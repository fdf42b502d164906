"""A restored coordinator gives a new set of updates the name of an old one, so the agent of a key
holder reuses neither a set nor an opening."""

from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from fedoperator.protocol.listing import Listing, OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import Problem, WorkloadState
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import loop
from fedoperator.sites.agent.consent.base import ConsentDecision
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import UPLOADED
from fedoperator.sites.records import storage
from fedtrain import contract
from fedtrain.contract import SET_FILE, Role
from tests.support.sites.agent_storage import training

pytestmark = pytest.mark.promise

TRAINING = training(2)


def opening(attempt: int = 1, holder: str = "north") -> Offer:
    task = replace(
        TRAINING.task,
        role=Role.OPEN,
        participant=holder,
        attempt=attempt,
        output=contract.opening_folder(holder, 2, attempt),
        sealing={"gathered": contract.gathered_folder(2, 1), "seeds": [holder]},
    )
    return replace(TRAINING, task=task)


class Site:
    """An agent's loop and files.

    tests/sealing/test_restored_coordinator.py has the real gateway and holders.

    served: the set that the gateway has. opened: the set that each started holder has published.
    """

    def __init__(self, root: Path) -> None:
        self.folder, self.served, self.fetches = RunDir(root), "old", 0
        self.opened: list[str] = []
        self.children: dict[str, Mock] = {}
        self.folder.exchange.mkdir()
        storage.prepare(self.folder)
        self.restart()

    def restart(self) -> None:
        self.agent = Agent(
            folder=self.folder,
            runner=Mock(
                poll=lambda: False,
                manage_idle=lambda *_: False,
                statuses=lambda: dict(self.children),
                start=self.start,
                stop=lambda child: self.children.pop(child.id),
            ),
            client=Mock(start_poll=lambda *_: Future(), start_write=lambda *_, **__: Future()),
            consents=Mock(
                check=lambda *_, **__: ConsentDecision(consent=Mock()),
                flags="",
                read_all=dict,
            ),
            terminal=Mock(),
            requests=PendingRequests(lambda: None),
        )
        self.agent.transfers = Mock(read_status=lambda _: None, start=self.fetch)
        self.agent.recorder = MagicMock()

    def set_file(self, offer: Offer) -> Path:
        return storage.model_folder(self.folder, offer) / SET_FILE

    def fetch(self, offer_id: str, _: object) -> Future[None]:
        offer = self.agent.tasks[offer_id].offer
        self.fetches += 1
        self.set_file(offer).parent.mkdir(parents=True, exist_ok=True)
        self.set_file(offer).write_text(self.served)
        done: Future[None] = Future()
        done.set_result(None)
        return done

    def start(self, offer: Offer, _: object) -> None:
        receipt = storage.output_folder(self.folder, offer) / contract.RECEIPT_FILE
        if not receipt.exists():  # like a real task, which reports what it has published before
            receipt.parent.mkdir(parents=True)
            receipt.write_text(self.set_file(offer).read_text())
        self.opened.append(receipt.read_text())
        self.children[offer.id] = Mock(
            id=offer.id, state=WorkloadState.READY, finished=False, deleting=False
        )

    def offer(self, *offers: Offer) -> None:
        """Offer work besides the round's finished training, which keeps the round's folders."""
        work = {offer.id: OfferedTask(offer=offer) for offer in offers}
        work[TRAINING.id] = OfferedTask(offer=TRAINING, state="Succeeded")
        loop._handle_offers(self.agent, Listing(cursor="mark", tasks=work))
        for _ in range(3):
            loop.poll(self.agent)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("attempt", [1, 2])
def test_a_key_holder_opens_the_set_that_the_coordinator_has_now(tmp_path, attempt, restarts):
    site = Site(tmp_path)
    site.offer(opening())
    site.served = "new"
    if restarts:
        site.restart()
    site.offer()
    site.offer(opening(attempt))
    assert site.opened == ["old", "new"]


def test_two_key_holders_at_one_site_share_a_download(tmp_path):
    site = Site(tmp_path)
    site.offer(opening(), opening(holder="south"))
    assert (site.opened, site.fetches) == (["old", "old"], 1)


def test_an_output_is_sent_again_only_if_the_coordinator_has_forgotten_it(tmp_path):
    agent = Site(tmp_path).agent
    agent.records[TRAINING.id].reported = UPLOADED
    seen = []
    # The first answer left the gateway before the output arrived, and the last one after a restore.
    for state in ("Ready", "Succeeded", "Ready"):
        tasks = {TRAINING.id: OfferedTask(offer=TRAINING, state=state)}
        loop._handle_offers(agent, Listing(cursor="mark", tasks=tasks))
        seen.append(agent.records[TRAINING.id].reported == UPLOADED)
    assert seen == [True, True, False]


def test_an_output_stays_while_its_offer_is_unreadable(tmp_path):
    site = Site(tmp_path)
    site.offer(offer := opening())
    invalid = Problem(reason="BaseModelMissing", message="")
    kept = []
    for state in ("Ready", "Failed"):
        tasks = {offer.id: OfferedTask(state=state, invalid=invalid)}
        loop._handle_offers(site.agent, Listing(cursor="mark", tasks=tasks))
        kept.append(storage.has_output(site.folder, offer))
    assert kept == [True, False]


def test_an_unreadable_offer_does_not_keep_the_files_of_other_trainings(tmp_path):
    site = Site(tmp_path)
    site.offer(offer := opening())
    other = site.folder.exchange / "other-ffffffff" / "global"
    for number in "12":
        (other / number / "1").mkdir(parents=True)
    (state := storage.upload_state_file(site.folder, offer)).touch()
    invalid = Problem(reason="BaseModelMissing", message="")
    tasks = {offer.id: OfferedTask(state="Ready", invalid=invalid)}
    loop._handle_offers(site.agent, Listing(cursor="mark", tasks=tasks))
    assert [path.name for path in other.iterdir()] == ["2"]
    assert storage.has_output(site.folder, offer)
    assert state.exists()
