"""An offer names its base model, the consent covers it, and the agent accepts only model files."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from fedoperator.protocol.listing import Listing, OfferedTask
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.sites.agent.consent.base import check_base_copy
from fedoperator.sites.gateway.base_models import BaseModels
from fedoperator.sites.records.consent import prompt, specs
from fedoperator.sites.records.consent.coverage import Consent, build_request
from tests.support.sites.blocker_lines import list_uncovered
from tests.support.sites.offers import BASE, NOW, a_consent, an_offer

pytestmark = pytest.mark.promise


def with_base(**changes: Any) -> Offer:
    base = BASE.model_copy(update=changes)
    return replace(an_offer({"base": base.digest}), base=base)


def read_work(files: dict[str, Any]) -> OfferedTask:
    offer = with_base()
    entry = {"offer": offer.to_document(), "files": {}, "baseFiles": files, "state": "Pending"}
    return Listing.from_document({"mark": "1", "work": {offer.id: entry}}).tasks[offer.id]


def test_only_an_offer_with_a_base_model_has_a_version_that_older_agents_refuse() -> None:
    assert with_base().to_document()["version"] == 2
    assert Offer.from_document(with_base().to_document()) == with_base()
    assert an_offer().to_document().keys() == {"version", "task", "trainer"}
    assert replace(an_offer(), needs_copy=True).to_document()["version"] == 1


def test_the_task_must_have_the_digest_that_the_consent_covers() -> None:
    with pytest.raises(InvalidOffer, match="another digest"):
        Offer.from_document(replace(an_offer(), base=BASE).to_document())


@pytest.mark.parametrize(
    "change",
    [{"hub": "org/other"}, {"commit": "b" * 40}, {"digest": f"sha256:{'e' * 64}"}, {"size": 2049}],
)
def test_another_or_a_larger_base_model_needs_new_consent(change: dict[str, Any]) -> None:
    consent = a_consent(with_base())
    assert list_uncovered(consent, with_base(), NOW) == []
    (refusal,) = list_uncovered(consent, with_base(**change), NOW)
    assert refusal.startswith(f"base.{next(iter(change))}: ")


def test_a_consent_without_a_base_model_covers_none_and_stays_as_it_was() -> None:
    assert "base" not in build_request(an_offer()).to_dict()
    for allowed, wanted in ((an_offer(), with_base()), (with_base(), an_offer())):
        (refusal,) = list_uncovered(a_consent(allowed), wanted, NOW)
        assert refusal.startswith("base: ")


def test_the_question_shows_name_commit_and_size() -> None:
    def shown(offer: Offer) -> str:
        consent = Consent(name="digits.hospital-a").with_request(offer, NOW, [])
        return "\n".join(
            prompt.format_request(consent, specs.allow_spec(consent, NOW), "hospital-a")
        )

    assert all(word in shown(with_base()) for word in (BASE.hub, BASE.commit, "2 KiB"))
    assert "base" not in shown(an_offer())


def test_a_base_model_that_is_not_sent_needs_the_sites_copy() -> None:
    def lacks(offer: Offer) -> bool:
        return bool(list(check_base_copy(Offer.from_document(offer.to_document()))))

    assert lacks(replace(an_offer(), needs_copy=True))
    assert lacks(an_offer({"base": BASE.digest})), "an older coordinator names only the digest"
    assert not lacks(an_offer())
    assert not lacks(with_base())


def test_the_files_of_a_model_are_accepted() -> None:
    files = {"model-1-of-2.safetensors": 2000, "1_Pooling/config.json": 48, "merges.txt": 0}
    assert read_work(files).base_files == files


@pytest.mark.parametrize(
    "name",
    [
        *("modeling.py", "pytorch_model.bin", "model.pkl", "adapter_config.json", ".source.json"),
        *("../config.json", "/config.json", "1_/../../../config.json", "1_a//config.json"),
        *("model/../../key-of-1.safetensors", "1_a/.b/config.json", "1_\0/config.json"),
    ],
)
def test_code_pickles_and_paths_outside_the_folder_are_refused(name: str) -> None:
    work = read_work({name: BASE.size})
    assert (work.offer, work.invalid and work.invalid.reason) == (None, "OfferInvalid")


@pytest.mark.parametrize("sizes", [(2048, 1), (10**12, 2048 - 10**12), (2048, "0")])
def test_files_beyond_the_announced_size_are_refused(sizes: tuple[Any, Any]) -> None:
    work = read_work(dict(zip(("model.safetensors", "config.json"), sizes, strict=True)))
    assert (work.offer, work.invalid and work.invalid.reason) == (None, "OfferInvalid")


def test_a_gateway_that_has_lost_the_files_is_told_so() -> None:
    unfit = read_work({}).invalid
    assert unfit is not None
    assert unfit.reason == "BaseModelMissing"


def test_a_gateway_offers_no_file_that_released_agents_refuse(tmp_path: Path) -> None:
    models = BaseModels(tmp_path, tmp_path)
    (tmp_path / "model.fp32-1-of-1.safetensors").touch()
    assert list(models.find_files(with_base())) == ["model.fp32-1-of-1.safetensors"]
    (tmp_path / "normalizer.json").touch()
    assert models.find_files(with_base()) == {}, "the other files would not have the digest"
