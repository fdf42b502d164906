"""A site's work starts only if the consent of the data's owner covers every field of the offer."""

import dataclasses
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.site import SENT_TRAINER_FIELDS
from fedoperator.api.trainer import TrainerFields
from fedoperator.protocol.offers import InvalidOffer, Offer, Progress
from fedoperator.sites.records.consent import coverage as consents
from fedoperator.sites.records.consent.coverage import Consent, build_request
from fedtrain.contract import Exit, ParticipantTask, Role
from tests.support.sites.blocker_lines import list_uncovered
from tests.support.sites.offers import NOW, PINNED, a_consent, an_offer

pytestmark = pytest.mark.promise


def test_a_request_is_covered_by_a_consent_with_the_same_fields() -> None:
    offer = an_offer()
    assert list_uncovered(a_consent(offer), offer, NOW) == []
    assert list_uncovered(a_consent(offer), Offer.from_document(offer.to_document()), NOW) == []


@pytest.mark.parametrize(
    "task",
    [
        {"round": 4, "attempt": 2, "output": "updates/hospital-a/4/2", "seed": 5},
        {"role": Role.EVALUATE, "parameters": {"lr": 0.01}},
        {"strategy": "SCAFFOLD", "codec": {"name": "BFloat16"}, "deadline": 60.0},
        {"exclude": ("norm", "head.*", "bias")},
    ],
)
def test_later_rounds_of_the_same_training_are_covered(task: dict[str, Any]) -> None:
    assert list_uncovered(a_consent(), an_offer(task), NOW) == []


@pytest.mark.parametrize(
    ("offer", "beginning"),
    [
        (an_offer({"uid": "5f0c1d2e-0000"}), "this is a new training"),
        (an_offer({"participant": "bank-b"}), "participant: the request is for digits.bank-b"),
        (an_offer({"parameters": {"path": "/"}}), 'parameters: the consent does not name ["path"]'),
        (an_offer({"exclude": ("norm",)}), 'tensors.exclude: the request does not exclude ["head'),
        (an_offer(image=PINNED.replace("4", "5")), f'image: the request has "{PINNED[:28]}'),
        (an_offer(image=None), 'image: the request has "none", but the consent allows "regis'),
        (an_offer(command=["sh", "-c", "ls"]), 'command: the request has ["sh", "-c", "ls"], but'),
        (an_offer(command=["torchrun train.py"]), 'command: the request has ["torchrun train.py"]'),
        (an_offer(args=["--part", "0", "-v"]), 'args: the request has ["--part", "0", "-v"], but'),
        (an_offer(args=None), 'args: the request has [], but the consent allows ["--part", "0"]'),
        (an_offer(env=None), 'env.SPLIT: the request has nothing, but the consent allows "shards"'),
        (an_offer(nodes=3), "nodes: the request has 3, but the consent allows 2"),
        (an_offer(processesPerNode=5), "processesPerNode: the request has 5, but the consent al"),
    ],
)
def test_one_changed_field_is_refused_with_one_message(offer: Offer, beginning: str) -> None:
    (sentence,) = list_uncovered(a_consent(), offer, NOW)
    assert sentence.startswith(beginning)


def test_each_variable_that_differs_has_its_message() -> None:
    offer = an_offer(env=[{"name": "SPLIT", "value": "iid"}, {"name": "LD_PRELOAD", "value": "x"}])
    assert list_uncovered(a_consent(), offer, NOW) == [
        'env.LD_PRELOAD: the request has "x", but the consent allows nothing',
        'env.SPLIT: the request has "iid", but the consent allows "shards"',
    ]


def test_a_role_that_the_owner_removed_is_refused() -> None:
    narrow = a_consent(roles=["Train", "Evaluate"])
    assert list_uncovered(narrow, an_offer(), NOW) == []
    offer = an_offer({"role": Role.PERSONALIZE})
    expected = "roles: the request is for Personalize, not Train or Evaluate"
    assert list_uncovered(narrow, offer, NOW) == [expected]


def test_a_training_must_keep_the_privacy_budget_of_the_consent() -> None:
    budget = {"epsilon": 3.0, "delta": 1e-5, "rounds": 50}
    private = a_consent(an_offer({"budget": budget}))
    assert private.spec.allow.budget.to_dict() == {"epsilon": 3.0, "delta": 1e-5}
    for fitting in ({}, {"epsilon": 2, "rounds": 90}):
        assert list_uncovered(private, an_offer({"budget": budget | fitting}), NOW) == []
    larger = an_offer({"budget": budget | {"epsilon": 8, "delta": 1e-4}})
    assert list_uncovered(private, larger, NOW) == [
        "budget.epsilon: the request has 8, but the consent allows 3",
        "budget.delta: the request has 0.0001, but the consent allows 1e-05",
    ]
    (sentence,) = list_uncovered(private, an_offer(), NOW)
    assert sentence.startswith("budget: the request has none, but the consent allows")
    assert list_uncovered(a_consent(), an_offer({"budget": budget}), NOW) == []


def test_a_training_must_keep_the_roster_of_the_consent() -> None:
    signed = a_consent(an_offer({"roster": "9" * 32}))
    assert list_uncovered(signed, an_offer({"roster": "9" * 32}), NOW) == []
    for other, shown in (("7" * 32, f'"{"7" * 32}"'), (None, "nothing")):
        expected = f'roster: the request has {shown}, but the consent allows "{"9" * 32}"'
        assert list_uncovered(signed, an_offer({"roster": other}), NOW) == [expected]
    assert list_uncovered(a_consent(), an_offer({"roster": "9" * 32}), NOW) == []


def test_only_tensors_that_the_consent_includes_may_leave() -> None:
    narrow = a_consent(tensors={"include": ["lora.*", "norm.*"]})
    assert list_uncovered(narrow, an_offer({"include": ("lora.*",)}), NOW) == []
    for include in ((), ("lora.*", "*.weight")):
        (sentence,) = list_uncovered(narrow, an_offer({"include": include}), NOW)
        assert sentence.startswith("tensors.include: the consent does not name")


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({"nvidia.com/gpu": "4", "memory": "65536Mi"}, []),
        ({"nvidia.com/gpu": 2, "memory": "68e9"}, []),
        ({"memory": 2**36, "cpu": "500m"}, []),
        ({"memory": "69G"}, ["resources.memory: the request has 69G, but the consent allows 64Gi"]),
        ({}, ["resources.memory: the request has no limit, but the consent allows 64Gi"]),
        (
            {"memory": 1, "amd.com/gpu": 1},
            ["resources.amd.com/gpu: the request has 1, but the consent does not name it"],
        ),
    ],
)
def test_resources_are_compared_as_quantities(limits: dict[str, Any], expected: list[str]) -> None:
    offer = an_offer(resources={"limits": limits}, processesPerNode=1)
    assert list_uncovered(a_consent(), offer, NOW) == expected


def test_more_gpus_are_also_more_processes() -> None:
    offer = an_offer(resources={"limits": {"nvidia.com/gpu": 8, "memory": "1Gi"}})
    assert list_uncovered(a_consent(), offer, NOW) == [
        "processesPerNode: the request has 8, but the consent allows 4",
        "resources.nvidia.com/gpu: the request has 8, but the consent allows 4",
    ]


def test_a_consent_ends_at_its_time() -> None:
    ending = a_consent(until="2026-12-20")
    assert list_uncovered(ending, an_offer(), NOW - timedelta(microseconds=1)) == []
    sentences = list_uncovered(ending, an_offer(), NOW)
    assert sentences == ["until: the consent expired at 2026-12-20 00:00 UTC"]


def test_without_an_answer_or_after_a_refusal_no_work_starts() -> None:
    empty = Consent(name="digits.hospital-a")
    (sentence,) = list_uncovered(empty, an_offer(), NOW)
    assert "has not answered" in sentence
    refused = replace(empty, spec=ConsentSpec(refuse="4f0c1d2e-0000"))
    assert list_uncovered(refused, an_offer(), NOW) == ["the data owner has refused this training"]
    (sentence,) = list_uncovered(refused, an_offer({"uid": "5f0c1d2e-0000"}), NOW)
    assert "has not answered" in sentence


def test_somebody_has_decided_about_every_field_of_an_offer() -> None:
    """Each field of an offer belongs either into CONSENTED, with a check in `refusals`, or into
    ANY_VALUE.
    """
    task = {f"task.{field.name}" for field in dataclasses.fields(ParticipantTask)}
    trainer = {f"trainer.{name}" for name in SENT_TRAINER_FIELDS}
    assert task | trainer == consents.CHECKED_FIELDS | consents.UNCHECKED_FIELDS
    assert not consents.CHECKED_FIELDS & consents.UNCHECKED_FIELDS


def test_a_field_without_a_rule_is_refused(monkeypatch) -> None:
    monkeypatch.setattr(consents, "UNCHECKED_FIELDS", consents.UNCHECKED_FIELDS - {"task.seed"})
    (sentence,) = list_uncovered(a_consent(), an_offer(), NOW)
    assert sentence == "task.seed: a consent cannot allow this field"


def test_fields_that_the_site_decides_about_are_refused() -> None:
    for name in set(TrainerFields.model_fields) - set(SENT_TRAINER_FIELDS):
        trainer = an_offer().trainer.model_copy(update={name: "given"})
        offer = replace(an_offer(), trainer=trainer)
        assert list_uncovered(a_consent(), offer, NOW) == [
            f"trainer.{name}: a consent cannot allow this field"
        ]


def test_an_image_without_a_digest_cannot_be_allowed() -> None:
    offer = an_offer(image="digits:latest")
    with pytest.raises(InvalidOffer) as refused:
        build_request(offer)
    assert str(refused.value).startswith('image: "digits:latest" is not an image with a digest')
    assert list_uncovered(a_consent(), offer, NOW) == [str(refused.value)]


@pytest.mark.parametrize(
    "change", [{"parameters": 5}, {"include": [1]}, {"seed": "x"}, {"parameters": ["lr"]}]
)
def test_values_of_another_type_are_refused_when_the_offer_is_read(change: dict[str, Any]) -> None:
    document = an_offer(change).to_document()
    with pytest.raises(InvalidOffer) as refused:
        Offer.from_document(document)
    assert refused.value.reason == "OfferInvalid"
    assert str(refused.value).startswith(next(iter(change)))


def test_a_key_holder_reads_only_the_folder_of_a_set() -> None:
    opening = {"role": Role.OPEN, "output": "updates/hospital-a/3/opening-1"}
    known = an_offer({**opening, "sealing": {"gathered": "global/3/gathered-1", "seeds": ["b"]}})
    assert Offer.from_document(known.to_document()) == known
    assert known.task.input == "global/3/gathered-1"
    for sealing in (None, {}, {"gathered": "../other/global/3/gathered-1"}, {"gathered": 5}):
        with pytest.raises(InvalidOffer, match=r"^sealing\.gathered: it is not the folder"):
            Offer.from_document(an_offer({**opening, "sealing": sealing}).to_document())


def test_settings_reach_the_trainer_unchanged_because_participants_sign_them() -> None:
    offer = an_offer({"sealing": {"bound": 1, "fromANewerVersion": [2]}})
    assert Offer.from_document(offer.to_document()).to_document() == offer.to_document()
    with pytest.raises(InvalidOffer, match=r"^sealing: "):
        Offer.from_document(an_offer({"sealing": [1]}).to_document())


def test_of_a_crash_the_gateway_keeps_only_that_it_saved_a_checkpoint() -> None:
    said = {"state": "Failed", "exit": int(Exit.TRY_AGAIN), "result": {"advanced": 7, "more": 1}}
    assert Progress.from_report(said).result == {"advanced": True}


def test_a_site_reports_whose_updates_a_key_holder_does_not_accept() -> None:
    said: dict[str, Any] = {"state": "Failed", "result": {"unsigned": ["north", "No name", 5]}}
    said["exit"] = int(Exit.VERDICTS)
    assert Progress.from_report(said).result == {"unsigned": ["north"]}
    said["exit"] = int(Exit.DATA)
    assert Progress.from_report(said).result is None
