"""`fedtrain site run --yes` renews a consent, but never overrides a refusal."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import specs
from fedoperator.sites.records.consent.coverage import consent_name
from tests.support.sites.blocker_lines import why_no_consent
from tests.support.sites.offers import an_offer

pytestmark = pytest.mark.promise


def test_an_expired_consent_is_renewed_and_a_refusal_holds(tmp_path: Path) -> None:
    consents = FileConsentStore(tmp_path / "consents", allow_all=True)
    offer, name, now = an_offer(), consent_name(an_offer()), datetime.now(UTC)
    assert not why_no_consent(consents.check(offer, now))
    consents.save(name, specs.allow_spec(consents.read(name), datetime(2020, 1, 1, tzinfo=UTC)))
    assert not why_no_consent(consents.check(offer, now))
    consents.save(name, specs.refuse_spec(consents.read(name)))
    assert consents.check(offer, now).is_final
