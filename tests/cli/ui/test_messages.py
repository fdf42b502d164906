"""A mistake is shown beside its field, and a confirmation does not stay on the screen."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_page import OwnedSite
from tests.support.ui import press, serving, type_into

pytestmark = [pytest.mark.processes, pytest.mark.release]


def test_a_mistake_stays_beside_its_field_and_a_confirmation_goes_away(tmp_path, reader):
    site, command = OwnedSite(tmp_path / "site"), ["torchrun", "-m", "fedtrain.recipes.sft"]
    site.consents.check(an_offer(command=command, args=["--files=notes.csv"]), NOW)
    (tmp_path / "notes.csv").write_text("text\nA note\n")
    with serving(f"--out={site.root}") as ui, reader.reading(ui.link) as page:
        page.clock.install()
        data, notice = page.get_by_label("Data folder"), page.locator("#live-notice")
        press(page, "Allow")
        expect(data).to_be_focused()
        page.clock.fast_forward("01:00")
        expect(data).to_have_accessible_description(re.compile("name the folder"))

        type_into(data, str(tmp_path))
        press(page, "Allow")
        expect(notice).to_contain_text("is allowed until")
        page.clock.fast_forward("00:20")
        assert notice.text_content() == ""
    reader.complaints[:] = [one for one in reader.complaints if "status of 422" not in one]
    assert reader.complaints == []
