"""The form knows the owner's files, keeps what was tried, and can be corrected."""

import pytest

from fedoperator.api.consent_status import CheckReport
from fedoperator.common.errors import FieldError
from fedoperator.sites.records.audit import log
from tests.support.sites.offers import NOW, PINNED
from tests.support.sites.owner_forms import OwnerPage, a_ticket_recipe, write_tickets
from tests.support.sites.owner_page import NAME, UID, site
from tests.support.sites.privacy_limits import BUDGET, offer

__all__ = ["site"]  # a fixture

pytestmark = pytest.mark.processes


@pytest.fixture
def page(site) -> OwnerPage:
    site.command("limit", 4)
    site.consents.check(a_ticket_recipe(), NOW)
    return OwnerPage(site.root)


def test_allow_refuses_a_column_or_a_file_that_the_folder_lacks(site, page, tmp_path):
    data = write_tickets(tmp_path / "data")
    with pytest.raises(FieldError, match="customer_nr, but found") as raised:
        page.press("allow", data=data, person="customer_nr")
    assert raised.value.field == "person"
    (data / "test.csv").unlink()
    with pytest.raises(FieldError, match=r"lacks test\.\*, such as test\.csv"):
        page.press("allow", person="customer_no")
    assert site.consents.read(NAME).spec.allow is None


def test_allow_refuses_answers_that_the_files_contradict(site, page, tmp_path):
    data = write_tickets(tmp_path / "data")
    with pytest.raises(FieldError, match="have the column customer_no"):
        page.press("allow", data=data, one_each="on")
    swapped = {"column_text": "Queue", "column_label": "Message"}
    with pytest.raises(FieldError, match="120 of 120 records are unusable"):
        page.press("allow", one_each="", person="customer_no", **swapped)
    assert site.consents.read(NAME).spec.allow is None


def test_the_menus_have_the_columns_of_a_file_with_semicolons(page, tmp_path):
    data = write_tickets(tmp_path / "data")
    (data / "train.csv").write_text("Kunde;Anliegen;Art\n17;Help, my card is lost;cards\n")
    page.server.keep_draft(page.find_form("allow") | {"data": str(data)})
    assert 'value="Anliegen"' in page.render()


def test_a_mistyped_folder_is_not_reported_as_found(page, tmp_path):
    typed = page.find_form("allow") | {"data": str(write_tickets(tmp_path / "data"))}
    page.server.keep_draft(typed)
    assert "Found train.csv and test.csv" in page.read()
    with pytest.raises(FieldError, match="is not a folder"):
        page.server.keep_draft(typed | {"data": "/no/such/folder"})
    assert "Found" not in page.read()
    assert "is not a folder" in page.read()
    page.server.keep_draft(typed)
    assert "Found train.csv and test.csv" in page.read()


def test_the_form_asks_for_the_encoding_of_a_file_that_is_not_utf_8(page, tmp_path):
    data = write_tickets(tmp_path / "data")
    (data / "train.csv").write_text("Číslo;Zpráva\n17;Karta nepřišla\n", "cp1250")
    typed = page.find_form("allow") | {"data": str(data)}
    page.server.keep_draft(typed)
    assert "train.csv, line 1" in page.read()
    page.server.keep_draft(typed | {"encoding": "windows-1250"})
    assert 'value="Číslo"' in page.render()


@pytest.mark.release
def test_a_new_server_offers_the_settings_of_the_trial(site, page, tmp_path):
    data = write_tickets(tmp_path / "data", "Text,Queue,kunde")
    typed = {"person": "kunde", "column_text": "Text", "labels": "Karte=cards"}
    with site.folder.lock():
        page.press("try", data=data, share="on", **typed)
    tried = site.consents.read(NAME).spec.check
    assert tried.share
    about = {"training": "digits", "participant": "hospital-a", "uid": UID, "image": PINNED}
    log.append(site.root, "trial", about | {"data": str(data), "give": tried.give.to_dict()})
    site.consents.update_status(NAME, check=CheckReport(id=tried.id, state="Passed"))
    page.server.follow_trials()
    assert "The trial has passed" in page.read()
    typed = page.find_form("allow")
    with pytest.raises(FieldError, match="is not a folder"):
        page.server.keep_draft(typed | {"data": f"{data}-typo"})
    assert "The trial has passed" not in page.read()
    page.server.keep_draft(typed)
    assert "The trial has passed" in page.read()
    page.server.keep_draft(typed | {"labels": ""})
    assert "with other settings" in page.read()

    OwnerPage(site.root).press("allow")
    assert site.consents.read(NAME).spec.give.to_dict() == tried.give.to_dict()


@pytest.mark.promise
def test_changing_settings_neither_ends_nor_widens_the_consent(site, page, tmp_path):
    data = write_tickets(tmp_path / "data", "Message,Queue,kunde")
    page.press("allow", data=data, one_each="on", until="2999-01-31")
    spec = site.consents.read(NAME).spec
    site.consents.save(NAME, spec.replace(allow=(allow := spec.allow.replace(roles=["Train"]))))
    page.press("change", one_each="", person="kunde")
    spec = site.consents.read(NAME).spec
    assert (spec.allow, spec.give.person.column) == (allow, "kunde")


def test_a_limit_with_a_comma_is_not_called_too_low(site, tmp_path):
    site.consents.check(offer(budget=BUDGET), NOW)
    with pytest.raises(FieldError, match=r"must be a number above 0, such as 3 or 3\.5"):
        OwnerPage(site.root).press("allow", data=tmp_path, limit="3,5")


def test_a_request_without_a_budget_names_the_limit_before_it_is_allowed(site):
    site.consents.check(offer(), NOW)
    assert "exempt it" not in OwnerPage(site.root).read()
    site.command("limit", 3)
    assert "waits until you also exempt it from your limit" in OwnerPage(site.root).read()


def test_a_purpose_keeps_its_quotation_marks_but_cannot_end_the_quote(site, page):
    context = site.consents.read(NAME).status.context.replace(purpose='Route "urgent” tickets')
    site.consents.update_status(NAME, context=context)
    assert '“Route "urgent" tickets”' in page.read()
