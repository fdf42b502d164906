"""An invited owner reads a request, accepts its roster, and allows it."""

import re

import pytest
from playwright.sync_api import expect

from fedoperator.api.starting_model import StartingModel
from fedoperator.common.errors import UsageError
from fedoperator.owner.page import roster as roster_card
from fedoperator.owner.page.values import RosterReview
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.records.consent import prompt, specs
from fedoperator.sites.records.consent.roster_check import IdentityFolder
from fedtrain.contract import ROSTER_FILE
from fedtrain.identity.credentials import ParticipantIdentity, format_fingerprint, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sites.blocker_lines import why_no_consent, why_not_ready
from tests.support.sites.offers import NOW
from tests.support.sites.owner_forms import OwnerPage, a_ticket_recipe, write_tickets
from tests.support.sites.owner_page import NAME, UID, site
from tests.support.ui import press, serving

__all__ = ["site"]  # a fixture

pytestmark = pytest.mark.processes

SAID = {
    "purpose": ("<img src=x> Route each message to the right team. " * 6)[:300],
    "contact": ("Data office of the association, ml@example.org. " * 5)[:200],
    "members": ["hospital-a", "beta"],
    "shares_result": True,
    "start": StartingModel(source="Script"),
}


def invite(site, *, is_swapped=False):
    """Propose a roster with a member whom the coordinator does not mention. Returns the offer."""
    keys = [SecretKey.generate(name) for name in ("hospital-a", "beta", "gamma")]
    holders, folder = ["beta", "gamma"], site.root / "identity"
    roster = Roster.from_keys([key.public for key in keys], holders, colluders=1)
    write_identity(ParticipantIdentity(keys[0], roster), folder)
    (folder / ROSTER_FILE).unlink()
    if is_swapped:
        keys[0] = SecretKey.generate("hospital-a")
        roster = Roster.from_keys([key.public for key in keys], holders, colluders=1)
    site.consents.identity = IdentityFolder(folder, is_invited=True)
    site.consents.coordinator = Coordinator(
        "https://fed.example.org:8443", list_rosters=lambda: {UID: roster.to_json()}
    )
    sealing = {"holders": holders, "bound": 1}
    work = a_ticket_recipe(roster=roster.fingerprint, sealing=sealing, shared_noise={"rate": 0.1})
    context = site.consents.check(work, NOW).consent.status.context
    site.consents.update_status(NAME, context=context.replace(**SAID))
    return work


def test_page_and_terminal_name_the_members_of_the_roster_once_it_is_accepted(site):
    def check_views(*parts: str) -> None:
        consent = site.consents.read(NAME)
        lines = prompt.format_request(consent, specs.allow_spec(consent, NOW), "the site")
        for said in (" ".join(" ".join(lines).split()), page.read().partition("exact terms")[0]):
            assert [part for part in parts if part not in said] == []

    work, page = invite(site), OwnerPage(site.root)
    check_views(
        "Data office", "Route", "beta, says the coordinator", "Message", "finished model", "twice"
    )
    page.press("roster", fingerprint=work.task.roster, confirmed="on")
    site.consents.check(work, NOW)
    check_views("beta and gamma, according to")


def test_an_allowed_request_still_needs_the_digits_and_the_confirmation(site):
    site.allow(work := invite(site))
    page, digits = OwnerPage(site.root), work.task.roster
    assert digits not in page.render()
    for typed in ({"fingerprint": digits}, {"fingerprint": "0" * 32, "confirmed": "on"}):
        with pytest.raises(UsageError):
            page.press("roster", **typed)
    assert "fedtrain site roster" in why_not_ready(site.consents.check(work, NOW))[1]
    page.press("roster", fingerprint=digits, confirmed="on")
    assert not why_not_ready(site.consents.check(work, NOW))
    assert "Nothing waits" in page.read()


def test_the_roster_is_summed_up_and_its_full_terms_are_folded(site):
    site.consents.check(invite(site), NOW)
    card = OwnerPage(site.root).render().partition(f'id="roster-{NAME}"')[2]
    summary, _, folded = card.partition("<form")[0].partition("<details")
    for part in ("hospital-a (your site), beta and gamma", "at least 3 updates", "all but 1 of"):
        assert part in summary
    assert "beta and gamma hold the keys" in summary
    assert "variance" not in summary
    assert "variance" in folded


@pytest.mark.parametrize(
    ("holders", "warning"),
    [((), "sees each of your updates"), (("a", "b", "c"), "can read single updates")],
)
def test_the_summary_of_a_roster_does_not_fold_away_weak_sealing(holders, warning):
    review = RosterReview(name="a", others=["b", "<c>"], holders=holders, minimum=3)
    summary = roster_card.render(review, NAME, None).partition("<details")[0]
    assert warning in summary
    assert "noise" not in summary
    assert "<c>" not in summary


def test_a_refused_roster_has_no_form_and_no_fingerprint(site):
    site.allow(work := invite(site, is_swapped=True))
    page = OwnerPage(site.root)
    assert "it was swapped" in page.read().partition("Who asks")[0]
    assert not page.find_form("roster")
    for digits in (work.task.roster, format_fingerprint(work.task.roster)):
        assert digits not in page.render()
    consent = site.consents.read(NAME)
    assert work.task.roster not in "".join(prompt.format_request(consent, consent.spec, "the site"))


@pytest.mark.parametrize("others", [1, 7])
def test_the_sites_own_folder_is_suggested_first_and_the_pooled_table_last(site, others):
    site.consents.check(a_ticket_recipe(), NOW)
    pooled = write_tickets(site.root.parent)
    (pooled / "data").mkdir()
    clinics = [write_tickets(pooled / "data" / f"clinic-{n}") for n in range(others)]
    own = write_tickets(pooled / "data" / "hospital-a")
    offered = re.findall('data-fill="[^"]*">([^<]*)<', OwnerPage(site.root).render())
    assert offered == [str(folder) for folder in (own, *clinics, pooled)][:5]


def test_a_site_without_any_request_is_told_when_it_will_be_asked(site):
    assert "all invited sites have joined" in OwnerPage(site.root).read()
    site.allow(a_ticket_recipe())
    assert "have joined" not in OwnerPage(site.root).read()


def test_a_copy_of_a_file_is_refused_unless_a_column_tells_people_apart(site, tmp_path):
    site.consents.check(work := a_ticket_recipe(), NOW)
    page, data = OwnerPage(site.root), write_tickets(tmp_path / "data")
    (data / "train.old.csv").write_text((data / "train.csv").read_text())
    with pytest.raises(UsageError, match="would count twice"):
        page.press("allow", data=data, person="", one_each="on")
    page.press("allow", data=data, person="customer_no", one_each="")
    assert not why_no_consent(site.consents.check(work, NOW))


def test_settings_that_are_not_saved_say_so(site, tmp_path):
    site.consents.check(work := a_ticket_recipe(), NOW)
    page = OwnerPage(site.root)
    data = write_tickets(tmp_path / "data", "Message,Queue,kunde")
    page.press("allow", data=data, person="", one_each="on")
    site.consents.check(work, NOW)
    assert "not saved" not in page.read("running")
    page.server.keep_draft(page.find_form("change") | {"person": "kunde", "one-each": ""})
    assert "not saved" in page.read("running")


@pytest.mark.release
def test_the_answers_fit_the_first_screen_and_only_the_digits_are_typed(site, tmp_path, reader):
    work, data = invite(site), write_tickets(tmp_path / "data", "Text,Queue,kunde")
    with serving(f"--out={site.root}") as ui, reader.reading(ui.link, width=1280) as page:
        box = page.locator(".overview").bounding_box()
        assert box["y"] + box["height"] <= 800
        assert page.locator("img").count() == 0
        page.fill("[name=fingerprint]", page.inner_text(".fingerprint"))
        page.check("[name=confirmed]")
        press(page, "Accept the roster")
        expect(page.locator(".fingerprint")).to_have_count(0)
        site.consents.check(work, NOW)

        press(page, str(data))
        page.select_option("[name=person]", "kunde")
        page.select_option("[name=column-text]", "Text")
        expect(page.locator(".overview")).to_contain_text("“Text” as text")
        press(page, "Allow")
        expect(page.locator("#running")).to_contain_text("Change settings")
        expect(page.locator("#privacy")).to_contain_text("of 3 used")
    assert site.consents.read(NAME).spec.give.person.column == "kunde"
    assert reader.complaints == []
