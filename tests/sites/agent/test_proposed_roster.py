"""An invited site runs nothing, even with --yes, until its owner has accepted a sound roster."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.common.errors import UsageError
from fedoperator.owner import proposed_roster
from fedoperator.owner.folder_site import FolderSite
from fedoperator.protocol import keys
from fedoperator.protocol.joining import Invitation
from fedoperator.sites.agent import joining
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import changes, roster_check
from fedoperator.sites.records.consent.roster_check import IdentityFolder
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sites.blocker_lines import why_not_ready
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_forms import OwnerPage

pytestmark = pytest.mark.promise

OWN, NORTH, SOUTH = (SecretKey.generate(name) for name in ("hospital-a", "north", "south"))
SITE = FolderSite(Path())  # a consent says where the identity is


def a_roster(*keys):
    return Roster.from_keys([key.public for key in keys])


HONEST = a_roster(OWN, NORTH, SOUTH)


@pytest.fixture
def ask(tmp_path):
    """Sends the site a roster, and a request for the same or a `named` one."""
    (tmp_path / "identity").mkdir()
    (tmp_path / "identity/key").write_text(OWN.line)
    identity = IdentityFolder(tmp_path / "identity", is_invited=True)
    store = FileConsentStore(tmp_path / "consents", allow_all=True, identity=identity)

    def ask(roster, named=None, **task):
        offer = an_offer({"roster": roster and (named or roster).fingerprint, **task})
        sent = {offer.task.uid: roster.to_json()} if roster else {}
        store.coordinator = Coordinator(list_rosters=lambda: sent)
        return store.check(offer, NOW)

    return ask


def test_the_fingerprint_of_the_others_accepts_a_roster_and_a_change_is_shown(ask):
    decision = ask(HONEST)
    assert why_not_ready(decision)
    assert proposed_roster.review(decision.consent, SITE).others == ["north", "south"]
    proposed_roster.accept(decision.consent, SITE, " ".join(HONEST.fingerprint.upper()))
    decision = ask(HONEST)
    assert not why_not_ready(decision)
    assert proposed_roster.review(decision.consent, SITE) is None

    decision = ask(a_roster(OWN, NORTH, SecretKey.generate("south"), SecretKey.generate("east")))
    assert why_not_ready(decision)
    added, changed = proposed_roster.review(decision.consent, SITE).changes
    assert ("east" in added, "south" in changed) == (True, True)


def test_a_consent_that_comes_before_the_roster_is_not_asked_for_again(ask, tmp_path):
    assert ask(HONEST).consent.spec.allow
    said = OwnerPage(tmp_path).read()
    assert "Allowed, but the roster is not accepted" in said
    for question in ("Waiting for your answer", "Answer below", "and decide", "your last consent"):
        assert question not in said


def test_the_accepted_roster_says_who_is_new_since_the_last_consent(ask, tmp_path):
    proposed_roster.accept(ask(HONEST).consent, SITE, HONEST.fingerprint)
    ask(HONEST, parameters={"another": 1})  # --yes answers again, and now knows the members
    larger, second = a_roster(OWN, NORTH, SOUTH, SecretKey.generate("east")), "5f0c1d2e-0000"
    first = FolderSite(tmp_path).read("digits.hospital-a")
    proposed_roster.accept(ask(larger, uid=second).consent, SITE, larger.fingerprint)
    found = changes.compare(ask(larger, uid=second).consent, first, None)
    (text,) = (change.text for change in found.items if change.topic == "Members")
    assert "east is new, according to the list of members" in text


def join(root, *, needs_roster):
    """Paste an invitation that the site has already used, so that no gateway is needed."""
    invitation = Invitation(
        url="https://a.example", name=OWN.name, token="1" * 64, needs_roster=needs_roster
    )
    digest = keys.hash_key(invitation.token)
    joined = joining.Membership(
        url=invitation.url, name=OWN.name, invitation=digest, has_ca=False, needs_roster=True
    )
    (root / "joined.json").write_text(json.dumps(joined.to_document()))
    joining.join(invitation, joining.KeyFolder(root), None, print)


@pytest.mark.parametrize("has_accepted", [False, True])
def test_a_training_without_a_roster_needs_such_an_invitation_and_the_owner(
    ask, tmp_path, has_accepted
):
    if has_accepted:
        proposed_roster.accept(ask(HONEST).consent, SITE, HONEST.fingerprint)
    join(tmp_path, needs_roster=True)
    assert ask(None).lacks_consent, "--yes has answered"
    OwnerPage(tmp_path).press("allow")
    assert "invited to sign" in why_not_ready(ask(None))[0]
    join(tmp_path, needs_roster=False)
    decision = ask(None)
    assert not decision.blockers
    assert roster_check.describe_mismatch(decision.consent) is None
    assert ask(None, uid="5f0c1d2e-0000").lacks_consent, "--yes has answered"


def test_different_rosters_for_different_sites_are_refused(ask):
    forged = a_roster(OWN, NORTH, SecretKey.generate("south"))
    with pytest.raises(UsageError, match="different rosters to different sites"):
        proposed_roster.accept(ask(forged).consent, SITE, HONEST.fingerprint)
    assert why_not_ready(ask(forged))


FORGED = {
    "was swapped": a_roster(SecretKey.generate(OWN.name), NORTH, SOUTH),
    "has no key for": a_roster(NORTH, SOUTH),
    "from a rehearsal": a_roster(OWN, NORTH, SecretKey.generate("south", rehearsal=True)),
    "name is invalid": a_roster(OWN, NORTH, SecretKey.generate("s\u043euth")),
    "version 1": replace(HONEST, version=1),
    "invalid roster": replace(HONEST, minimum=1),
    "not the one that its training names": a_roster(OWN, NORTH),
}


@pytest.mark.parametrize("cause", FORGED)
def test_a_forged_roster_has_no_fingerprint_to_read_out(ask, cause):
    roster, named = FORGED[cause], HONEST if "training" in cause else None
    consent = ask(roster, named).consent
    review = proposed_roster.review(consent, SITE)
    assert (cause in review.refusal, review.fingerprint) == (True, "")
    with pytest.raises(UsageError, match=cause):
        proposed_roster.accept(consent, SITE, roster.fingerprint)
    assert why_not_ready(ask(roster, named))
