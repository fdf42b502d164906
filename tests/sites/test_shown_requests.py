"""A consent and the audit log keep what the request said when the owner answered."""

from types import SimpleNamespace

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.consent_status import RequestContext
from fedoperator.api.secagg_rules import PartyIdentity
from fedoperator.protocol.notices import Introduction, TrainingNotice
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.records.consent import blockers, specs
from tests.support.sites.audit_logs import read_entries, read_events, site_log
from tests.support.sites.offers import NOW, a_consent
from tests.support.sites.owner_forms import OwnerPage
from tests.support.sites.owner_page import NAME, ROSTER, UID, OwnedSite, site
from tests.support.sites.privacy_limits import offer

__all__ = ["site"]

pytestmark = pytest.mark.promise

URL = "https://fed.example.org"
SAID = {"purpose": "Shorten waiting lists", "contact": "Quince Institute"}


def ask(site: OwnedSite, work=None, **said):
    notice = TrainingNotice(
        uid=UID,
        name="digits",
        phase="Training",
        round=1,
        rounds=5,
        participants=("hospital-a",),
        introduction=Introduction(members=("hospital-a", "west"), **said),
    )
    site.consents.coordinator = Coordinator(URL, lambda: {UID: notice})
    return site.consents.check(work or offer(), NOW)


@pytest.mark.parametrize(
    ("button", "event"), [("allow", "consent given"), ("refuse", "consent refused")]
)
def test_the_log_has_the_request_that_was_answered_and_not_a_later_one(site, capsys, button, event):
    ask(site, **SAID)
    OwnerPage(site.root).press(button)
    ask(site, purpose="Price insurance policies")
    site.agent.poll()
    (entry,) = read_entries(site.root, event)
    assert entry["shown"].items() >= (SAID | {"coordinator": URL, "rounds": 5}).items()
    assert entry["shown"]["members"] == ["hospital-a", "west"]
    assert site_log(site.root, "--csv") == 0
    assert "Shorten waiting lists" in capsys.readouterr().out


@pytest.mark.parametrize("name", SAID)
def test_another_text_asks_again_and_an_absent_one_does_not(site, name):
    ask(site, **SAID)
    OwnerPage(site.root).press("allow")
    assert not ask(site).blockers
    assert ask(site, **SAID | {name: "Something else"}).lacks_consent
    page = OwnerPage(site.root)
    assert f'The {name} is now "Something else"' in page.read()
    page.press("allow")
    assert not ask(site, **SAID | {name: "Something else"}).blockers


def test_a_consent_without_the_texts_stays_valid_and_is_logged_with_those_of_its_status(site):
    ask(site, **SAID)
    spec = specs.allow_spec(site.consents.read(NAME), NOW.replace(year=2999))
    site.consents.save(NAME, spec.replace(shown=None))
    site.agent.poll()
    assert not ask(site, purpose="Something else").blockers
    assert read_entries(site.root, "consent given")[0]["shown"]["purpose"] == SAID["purpose"]


def test_an_older_agent_gets_no_field_that_it_would_reject():
    consent = a_consent().with_status(asked=a_consent().spec.allow, context=RequestContext(**SAID))
    assert specs.allow_spec(consent, NOW).shown is specs.refuse_spec(consent).shown is None


def test_an_accepted_roster_is_logged_once_and_before_the_consent(site):
    site.consents.roster = ROSTER
    ask(site, offer(roster=ROSTER))
    OwnerPage(site.root).press("allow")
    site.agent.poll()
    site.agent.restart()
    site.agent.poll()
    assert read_events(site.root) == ["roster accepted", "consent given"]
    assert read_entries(site.root, "roster accepted")[0]["fingerprint"] == ROSTER


@pytest.mark.parametrize(
    ("accepted", "is_from_0_4", "waits"),
    [(None, False, True), ("b" * 32, False, True), (ROSTER, False, False), (None, True, False)],
)
def test_on_a_cluster_no_consent_gets_ahead_of_the_roster(tmp_path, accepted, is_from_0_4, waits):
    work = offer(roster=ROSTER)
    consent, give = a_consent(work), SiteSettings(identity=PartyIdentity(secret_name="identity"))
    context = RequestContext(can_keep_request=None if is_from_0_4 else True)
    document = consent.with_status(asked=consent.spec.allow, context=context).to_object()
    document["spec"] |= {"give": give.to_dict()} | (
        {"acceptedRoster": accepted} if accepted else {}
    )
    namespace = SimpleNamespace(name="site", consents={consent.name: document}, allowlist=None)
    store = ClusterConsentStore(namespace, RunDir(tmp_path), awaits_roster=True)
    decision = store.check(work, NOW, is_newest=False)
    assert (blockers.ROSTER_NOT_ACCEPTED in decision.blockers) == waits
