"""`fedtrain site run --yes` renews a consent, but never overrides a refusal."""

from datetime import UTC, datetime
from pathlib import Path

from fedoperator.sites.agent import question
from fedoperator.sites.agent.consentfolder import ConsentFolder
from fedoperator.sites.consent import name_for
from tests.support.sites.offers import an_offer


def test_an_expired_consent_is_renewed_and_a_refusal_holds(tmp_path: Path) -> None:
    consents = ConsentFolder(tmp_path / "consents", allows_all=True)
    offer, name, now = an_offer(), name_for(an_offer()), datetime.now(UTC)
    assert not consents.answer(offer, now).refusals
    consents.save(name, question.allowing(consents.read(name), datetime(2020, 1, 1, tzinfo=UTC)))
    assert not consents.answer(offer, now).refusals
    consents.save(name, question.refusing(consents.read(name)))
    assert consents.answer(offer, now).is_final
