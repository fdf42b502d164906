"""`status.sent` never loses a count, and counting fails rather than doing nothing."""

from pathlib import Path

import pytest

from fedoperator.local.folder import Refused
from fedoperator.sites.agent.consentfolder import ConsentFolder
from fedoperator.sites.consent import name_for
from tests.support.sites.offers import NOW, an_offer

NAME = name_for(an_offer())


@pytest.fixture
def consents(tmp_path: Path) -> ConsentFolder:
    """The consents of a site that has sent one output."""
    made = ConsentFolder(tmp_path / "consents")
    made.answer(an_offer(), NOW)
    made.allow(an_offer())
    made.count(an_offer(), 100, NOW)
    return made


def test_an_output_cannot_be_counted_in_a_deleted_consent(consents: ConsentFolder) -> None:
    (consents.folder / f"{NAME}.yaml").unlink()
    with pytest.raises(Refused):
        consents.count(an_offer(), 50, NOW)


def test_the_counters_survive_a_status_that_cannot_be_read(consents: ConsentFolder) -> None:
    file = consents.folder / f"{NAME}.yaml"
    text = file.read_text()
    assert "state: Asked" in text
    file.write_text(text.replace("state: Asked", "state: OfANewerVersion"))
    consents.answer(an_offer(), NOW)
    consents.count(an_offer(), 50, NOW)
    assert consents.read(NAME).status.sent.bytes == 150
