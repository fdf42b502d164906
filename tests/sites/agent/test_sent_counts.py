"""`status.sent` never loses a count, and counting fails rather than doing nothing."""

from pathlib import Path

import pytest

from fedoperator.common.errors import UsageError
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import yaml_file
from fedoperator.sites.records.consent.coverage import consent_name
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise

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


@pytest.mark.parametrize("is_from_an_older_agent", [False, True])
def test_the_counters_start_again_once_a_new_training_of_the_name_is_allowed(
    consents: FileConsentStore, is_from_an_older_agent: bool
) -> None:
    if is_from_an_older_agent:
        status = consents.read(NAME).status
        older = status.replace(sent=status.sent.replace(training=None))
        yaml_file.update(consents.folder / f"{NAME}.yaml", status=older)
    later = an_offer({"uid": "5a5a5a5a-0000"})
    consents.check(later, NOW)
    assert consents.read(NAME).status.sent.bytes == 100  # a request alone resets nothing
    consents.allow(later)
    consents.check(later, NOW)
    sent = consents.read(NAME).status.sent
    assert (sent.updates, sent.bytes, sent.last) == (0, 0, None)
    consents.count_upload(later, 50, NOW)
    sent = consents.read(NAME).status.sent
    assert (sent.training, sent.updates, sent.bytes, sent.earlier) == (later.task.uid, 1, 50, 1)
