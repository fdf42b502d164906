"""A site sends the opening of only one set in a round, even if its key holder's scratch is new."""

from concurrent.futures import Future
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fedoperator.protocol.listing import Listing, OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import WorkloadState
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import actions, observe, opened_sets
from fedoperator.sites.agent.consent.base import ConsentDecision
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import Action, TaskState, next_step
from fedoperator.sites.records import account, restores, storage
from fedoperator.sites.records.audit import log
from fedtrain import contract
from fedtrain.contract import Exit, Receipt, Role
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise


@pytest.fixture
def folder(tmp_path):
    made = RunDir(tmp_path)
    made.exchange.mkdir()
    storage.prepare(made)
    return made


def publish_opening(folder: RunDir, of: str, number: int = 3, attempt: int = 1) -> Offer:
    """What a key holder without any record publishes for the set `of`."""
    output = contract.opening_folder("hospital-a", number, attempt)
    sealing = {"gathered": contract.gathered_folder(number, attempt), "seeds": ["hospital-a"]}
    offer = an_offer({"role": Role.OPEN, "round": number, "attempt": attempt, "output": output})
    offer = replace(offer, task=replace(offer.task, sealing=sealing))
    receipt = Receipt(
        training=offer.task.uid,
        round=number,
        participant="hospital-a",
        attempt=attempt,
        base=f"sha256:{of * 64}",
        digest=f"sha256:{'0' * 64}",
        size=5,
        samples=3,
    )
    (path := storage.output_folder(folder, offer)).mkdir(parents=True)
    (path / contract.UPDATE_FILE).write_bytes(b"masks")
    (path / contract.RECEIPT_FILE).write_text(receipt.to_json())
    return offer


def upload(folder: RunDir, offer: Offer) -> Agent:
    """A newly started agent, after it has tried to send the offer's output."""
    consents = FileConsentStore(folder.root / "consents", allow_all=True)
    agent = Agent(
        folder=folder,
        runner=Mock(),
        client=Mock(),
        consents=consents,
        terminal=Mock(),
        requests=PendingRequests(lambda: None),
    )
    agent.transfers = Mock(start=Mock(return_value=Future()))
    actions._upload_output(agent, offer, consents.check(offer, NOW).consent)
    return agent


def test_the_same_set_and_the_next_round_are_sent(folder):
    for of, number, attempt in (("a", 3, 1), ("a", 3, 2), ("b", 4, 1)):
        upload(folder, publish_opening(folder, of, number, attempt)).transfers.start.assert_called()


def test_a_second_set_stays_at_the_site_and_both_sides_learn_why(folder):
    upload(folder, publish_opening(folder, "a"))
    agent = upload(folder, second := publish_opening(folder, "b", attempt=2))
    agent.transfers.start.assert_not_called()
    last = list(log.read_entries(folder.root))[-1]
    assert (last["event"], last["reason"]) == ("withheld", "SetChanged")
    done = Mock(key=second.key, state=WorkloadState.SUCCEEDED, finished=True)
    problem = agent.records[second.id].problem
    step = next_step(TaskState(offered=OfferedTask(offer=second), workload=done, problem=problem))
    assert step.action is Action.WAIT
    assert (step.progress.reason, step.progress.exit) == ("SetChanged", Exit.CONTRACT)


def notice_restore(root) -> None:
    tokens = restores.Tokens(root)
    tokens.renew()
    assert tokens.compare("f" * 32) is restores.Loss.RESTORED


def list_offers(*offers: Offer) -> Listing:
    return Listing(cursor="", tasks={one.id: OfferedTask(offer=one) for one in offers})


@pytest.mark.parametrize("known_by", ["listing", "consent", "nothing, after a crash"])
def test_a_restored_site_opens_nothing_whatever_its_consent_says(folder, known_by):
    offer, consents = publish_opening(folder, "a"), FileConsentStore(folder.root / "consents")
    notice_restore(folder.root)
    if known_by == "listing":
        opened_sets.close_after_restore(folder.root, list_offers(offer), consents)
    elif known_by == "consent":
        consents.check(offer, NOW)
        opened_sets.close_after_restore(folder.root, list_offers(), consents)
    (folder.root / "restored").unlink()  # this lets --yes consent again
    agent = upload(folder, offer)
    agent.transfers.start.assert_not_called()
    assert list(log.read_entries(folder.root))[-1]["reason"] == "KeyHolderRestored"

    agent.tasks = list_offers(offer).tasks
    agent.closed = opened_sets.close_after_restore(folder.root, list_offers(offer), consents)
    step = next_step(observe.observe_task(agent, offer.id, None, ConsentDecision()))
    assert (step.action, step.progress.reason) == (Action.WAIT, "KeyHolderRestored")


def test_a_restore_closes_the_known_trainings_of_all_memberships_but_no_later_one():
    first, second = (account.create_membership(name, "https://a.example") for name in "ab")
    notice_restore(first)
    assert restores.close_trainings(second, lambda: ["known"]) == {"known"}
    assert restores.close_trainings(second, lambda: ["later"]) == {"known"}
    assert not restores.is_closed(second, "later")
