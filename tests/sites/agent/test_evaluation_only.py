"""A site that is asked for an evaluation without rounds gives no right to train."""

from dataclasses import replace

import pytest

from fedoperator.api.consent import CheckRequest
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.notices import TrainingNotice
from fedoperator.sites.agent.check.checks import Checks
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import prompt, specs
from fedoperator.sites.records.results import lines
from fedtrain.contract import Role
from tests.support.sites.blocker_lines import list_uncovered
from tests.support.sites.consent_answers import NAME
from tests.support.sites.offers import NOW, a_consent, an_offer

pytestmark = pytest.mark.promise

UID = an_offer().task.uid
NOTICE = TrainingNotice(
    uid=UID, name="digits", phase="Succeeded", round=0, rounds=0, participants=("hospital-a",)
)
BUDGET = {"epsilon": 3, "delta": 1e-5, "rounds": 1}


def agree(tmp_path, offer):
    """The consent after the owner has said yes to `offer`, and the question."""
    consents = FileConsentStore(tmp_path / "consents", "hospital-a")
    consents.coordinator = Coordinator("https://fed.example.org", lambda: {UID: NOTICE})
    consents.check(offer, NOW)
    consent = consents.read(NAME)
    spec = specs.allow_spec(consent, NOW.replace(year=2030))
    question = " ".join(" ".join(prompt.format_request(consent, spec, "a")).split())
    return replace(consent, spec=spec), question


@pytest.mark.parametrize("budget", [None, BUDGET])
@pytest.mark.parametrize("first", [Role.INIT, Role.EVALUATE])
def test_the_consent_covers_only_the_initial_model_and_evaluations(tmp_path, first, budget):
    consent, question = agree(tmp_path, an_offer({"role": first, "budget": budget}))
    offers = {role: an_offer({"role": role, "budget": budget}) for role in Role}
    covered = {role for role, offer in offers.items() if not list_uncovered(consent, offer, NOW)}
    assert covered == {Role.INIT, Role.EVALUATE}
    assert "none that train on your data" in question
    assert "updates of" not in question
    assert "add at most" not in question


def test_an_offer_to_train_is_never_described_as_an_evaluation(tmp_path):
    _, question = agree(tmp_path, an_offer())
    assert "updates of" in question
    assert "0 planned" not in question


def test_the_check_of_the_site_that_makes_the_initial_model_does_not_train(tmp_path):
    offer, checks = an_offer({"role": Role.INIT}), Checks()
    allow = agree(tmp_path, offer)[0].spec.allow
    checks._remember([OfferedTask(offer=offer)])
    assert checks._find(NAME, CheckRequest.model_construct(allow=allow)).role is Role.EVALUATE


def test_the_agent_does_not_blame_the_site_for_the_lack_of_a_result():
    assert "only evaluated" in lines.format_phase(replace(NOTICE, withheld="NoContribution"))


@pytest.mark.parametrize(
    ("command", "is_covered"),
    [(["torchrun", "-m", "fedtrain.recipes.sft"], True), (["torchrun", "train.py"], False)],
)
def test_only_a_recipe_may_fine_tune_for_steps_under_a_consent_to_epochs(command, is_covered):
    train, tune = (
        an_offer(task, command=command, args=["--files=train.*"])
        for task in (
            {"parameters": {"epochs": 1}},
            {"parameters": {"steps": 5}, "role": Role.PERSONALIZE},
        )
    )
    assert (list_uncovered(a_consent(train), tune, NOW) == []) == is_covered
