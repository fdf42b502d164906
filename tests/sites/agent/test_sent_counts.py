"""`status.sent` never loses a count, and counting fails rather than doing nothing."""

from pathlib import Path

import pytest

from fedoperator.common.errors import UsageError
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.consent_check import consent_name
from tests.support.sites.offers import NOW, an_offer

NAME = consent_name(an_offer())


@pytest.fixture
def consents(tmp_path: Path) -> FileConsentStore:
    """The consents of a site that has sent one output."""
    made = FileConsentStore(tmp_path / "consents")
    made.check(an_offer(), NOW)
    made.allow(an_offer())
    made.count_upload(an_offer(), 100, NOW)
    return made


def test_an_output_cannot_be_counted_in_a_deleted_consent(consents: FileConsentStore) -> None:
    (consents.folder / f"{NAME}.yaml").unlink()
    with pytest.raises(UsageError):
        consents.count_upload(an_offer(), 50, NOW)


def test_the_counters_survive_a_status_that_cannot_be_read(consents: FileConsentStore) -> None:
    file = consents.folder / f"{NAME}.yaml"
    text = file.read_text()
    assert "state: Asked" in text
    file.write_text(text.replace("state: Asked", "state: OfANewerVersion"))
    consents.check(an_offer(), NOW)
    consents.count_upload(an_offer(), 50, NOW)
    assert consents.read(NAME).status.sent.bytes == 150
