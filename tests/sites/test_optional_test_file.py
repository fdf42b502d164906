"""With both testFiles and holdOut, a site's owner needs no test file, and is told so."""

import pytest

from fedoperator.common.errors import FieldError
from tests.support.sites.offers import NOW
from tests.support.sites.owner_forms import OwnerPage, a_ticket_recipe, write_tickets
from tests.support.sites.owner_page import site

__all__ = ["site"]  # a fixture

pytestmark = pytest.mark.processes


@pytest.fixture
def folder(site, tmp_path):
    site.command("limit", 4)
    folder = write_tickets(tmp_path / "tickets")
    (folder / "test.csv").unlink()
    rows = (f"text {n},{('cards', 'loans')[n % 2]},{n + 1}\n" for n in range(160))
    (folder / "train.csv").write_text("".join(["Message,Queue,customer_no\n", *rows]))
    return folder


def test_a_folder_without_a_test_file_is_approved_if_records_can_be_held_out(site, folder):
    site.consents.check(a_ticket_recipe(hold_out=0.2), NOW)
    page = OwnerPage(site.root)
    assert "to evaluate; if there are none, a share of 0.2 is held out" in page.read()
    page.press("allow", data=folder, person="customer_no")
    assert not page.find_form("allow")


def test_it_is_refused_otherwise(site, folder):
    site.consents.check(a_ticket_recipe(), NOW)
    with pytest.raises(FieldError, match="lacks test"):
        OwnerPage(site.root).press("allow", data=folder, person="customer_no")
