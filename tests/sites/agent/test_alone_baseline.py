"""A site trains the baseline Alone only with a consent that names it, and sends only metrics."""

from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from fedoperator.protocol.offers import Offer
from fedoperator.sites.records.consent import prompt, specs
from fedoperator.sites.records.consent.coverage import find_blockers
from fedtrain.contract import Role, output_folder
from tests.support.sites.blocker_lines import list_uncovered
from tests.support.sites.example import Example
from tests.support.sites.offers import NOW, a_consent, an_offer

EARLIER_ROLES = ["Init", "Train", "Evaluate", "Personalize", "Open"]


@pytest.mark.promise
def test_a_consent_for_all_other_roles_does_not_cover_it() -> None:
    made = an_offer()
    task = replace(made.task, role=Role.ALONE, output=output_folder(Role.ALONE, "hospital-a", 3, 1))
    offer = Offer.from_document(replace(made, task=task).to_document())
    earlier = a_consent(roles=EARLIER_ROLES)
    (refusal,) = list_uncovered(earlier, offer, NOW)
    assert refusal.startswith("roles: the request is for Alone")
    asked = earlier.with_request(offer, NOW, find_blockers(earlier, offer, NOW))
    answer = specs.allow_spec(asked, NOW + specs.DEFAULT_VALIDITY)
    text = "\n".join(prompt.format_request(asked, answer, "hospital-a"))
    assert "Alone: the site may repeat all rounds" in text
    assert refusal in " ".join(text.split())  # the question wraps long lines
    assert list_uncovered(replace(asked, spec=answer), offer, NOW) == []


@pytest.mark.promise
def test_a_consent_with_a_privacy_budget_covers_it_only_with_that_budget() -> None:
    budget = {"epsilon": 3.0, "delta": 1e-5, "rounds": 50}
    consent = a_consent(an_offer({"budget": budget}))
    assert list_uncovered(consent, an_offer({"role": Role.ALONE, "budget": budget}), NOW) == []
    (refusal,) = list_uncovered(consent, an_offer({"role": Role.ALONE}), NOW)
    assert refusal.startswith("budget: the request has none")


@pytest.mark.release
@pytest.mark.processes
def test_a_site_trains_alone_from_the_initial_model_of_the_gateway(tmp_path: Path) -> None:
    example = Example(tmp_path)
    document = yaml.safe_load(example.file.read_text())
    spec = document["spec"]
    spec["participants"] = spec["participants"][1:2]
    del spec["quorum"]["minimum"]
    spec |= {"evaluation": {"baselines": ["Initial", "Alone"], "every": 3}, "keep": {"last": 2}}
    example.file.write_text(yaml.safe_dump(document))
    with example.agent("hospital-a") as agent:
        example.add_site(agent)
        with example.coordinator() as coordinator:
            agent.shows("Alone: the site may repeat all rounds")
            agent.shows("Allow? [y/N]")
            agent.type("y")
            assert coordinator.ends() == 0, coordinator.text
    status = yaml.safe_load((tmp_path / "runs/sites/status.yaml").read_text())
    (row,) = status["baselines"]["participants"]
    assert row["alone"] == pytest.approx(row["together"], rel=1e-4)  # it is the only participant
    assert row["alone"]["accuracy"] > row["initial"]["accuracy"] + 0.5
    sent = (tmp_path / "runs/sites/exchange").glob("*/updates/hospital-a/3/alone-1/*")
    assert [file.name for file in sent] == ["receipt.json"]
