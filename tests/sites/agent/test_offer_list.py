"""Tests that a site's agent checks everything in the gateway's answers."""

from dataclasses import replace
from typing import Any

import pytest

from fedoperator.protocol.listing import Listing
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import Problem
from fedoperator.sites.agent import outgoing_files
from fedtrain.contract import Receipt
from tests.support.sites.agent_storage import training


def answer(offer: Offer, id: str = "") -> Any:
    entry = {"offer": offer.to_document(), "files": {"model.safetensors": 5}, "state": "Ready"}
    return {"mark": "m", "work": {id or offer.id: entry}}


def test_an_answer_has_the_work_by_its_id() -> None:
    offer = training(3)
    listing = Listing.from_document(answer(offer))
    work = listing.tasks
    assert listing.cursor == "m"
    assert work[offer.id].offer == offer
    assert work[offer.id].files == {"model.safetensors": 5}
    assert not work[offer.id].is_finished


def test_an_offer_that_names_another_folder_is_unfit() -> None:
    offer = training(3)
    outside = replace(offer, task=replace(offer.task, output="../../home"))
    work = Listing.from_document(answer(outside)).tasks
    sentence = "output: '../../home' is not updates/north/3/1"
    assert work[offer.id].invalid == Problem(reason="OfferInvalid", message=sentence)
    assert work[offer.id].offer is None


def test_an_offer_that_would_read_a_secret_of_the_site_is_unfit() -> None:
    offer = training(3)
    wanted = answer(offer)
    source = {"secretKeyRef": {"name": "hub", "key": "token"}}
    trainer = wanted["work"][offer.id]["offer"]["trainer"]
    trainer["env"] = [{"name": "TOKEN", "valueFrom": source}]
    work = Listing.from_document(wanted).tasks
    sentence = "env: TOKEN would read a Secret or ConfigMap of the site"
    assert work[offer.id].invalid == Problem(reason="OfferInvalid", message=sentence)


@pytest.mark.promise
def test_an_offer_with_a_privacy_budget_is_read_and_a_wrong_budget_is_unfit() -> None:
    offer, budget = training(3), {"epsilon": 3.0, "delta": 1e-5, "rounds": 50}
    private = replace(offer, task=replace(offer.task, budget=budget))
    assert Listing.from_document(answer(private)).tasks[offer.id].offer == private
    for wrong, beginning in (
        ({"epsilon": float("inf")}, "budget.epsilon: "),
        ({"rounds": "all"}, "budget.rounds: "),
        ({"noise": 0}, "budget.noise: "),
    ):
        changed = replace(offer, task=replace(offer.task, budget=budget | wrong))
        unfit = Listing.from_document(answer(changed)).tasks[offer.id].invalid
        assert unfit is not None
        assert unfit.reason == "OfferInvalid"
        assert unfit.message.startswith(beginning)


def test_an_offer_under_the_id_of_other_work_is_unfit() -> None:
    work = Listing.from_document(answer(training(3), "../key")).tasks
    assert work["../key"].offer is None
    assert work["../key"].invalid is not None


@pytest.mark.parametrize("wrong", [None, [], {"mark": "m"}, {"mark": "m", "work": []}])
def test_an_answer_without_a_list_of_work_is_an_error(wrong: Any) -> None:
    with pytest.raises(ValueError, match="does not list this site's tasks"):
        Listing.from_document(wrong)


@pytest.mark.promise
def test_metrics_that_the_owner_does_not_name_are_removed_from_a_receipt() -> None:
    receipt = Receipt(
        training="uid",
        round=3,
        participant="north",
        attempt=1,
        base=None,
        digest=None,
        size=0,
        samples=10,
        metrics={"loss": 0.5, "ages": 63.0},
        before={"loss": 0.7, "ages": 64.0},
    )
    text = outgoing_files.filter_metrics(receipt.to_json(), ["loss"])
    assert Receipt.from_json(text) == replace(receipt, metrics={"loss": 0.5}, before={"loss": 0.7})
    assert outgoing_files.filter_metrics(receipt.to_json(), None) == receipt.to_json()


@pytest.mark.parametrize("patches", [None, [1], "x", {"global/1/1": -1}, {"global/1/1": "5"}])
def test_unreadable_patches_leave_the_whole_model(patches: Any) -> None:
    offer = training(3)
    document = answer(offer)
    document["work"][offer.id]["patches"] = patches
    task = Listing.from_document(document).tasks[offer.id]
    assert (task.offer, task.patches) == (offer, {})
