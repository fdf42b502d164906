"""A request names the model that it continues and who is new, from the coordinator's spec to the
owner's page, prompt and `describe`."""

import json

import pytest

from fedoperator.api.status import EarlierTraining
from fedoperator.cli.main import main
from fedoperator.protocol.announcement import Announcement
from fedoperator.protocol.notices import TrainingNotice
from fedoperator.sites.agent.consent.context import Coordinator
from tests.support.resources.rendering import EARLIER
from tests.support.rounds.simulator import a_training
from tests.support.sites.audit_logs import read_entries
from tests.support.sites.consent_answers import answers
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_forms import OwnerPage
from tests.support.sites.owner_page import UID, OwnedSite, site

__all__ = ["site"]  # a fixture

pytestmark = pytest.mark.promise

OWN, SECOND = "hospital-a", an_offer({"training": "second", "uid": "5a5a5a5a-0000"})
HAS, MAY = (f"{verb} learned from your data without a privacy" for verb in ("has", "may have"))


def pin(uid: str = UID, round: int = 3) -> EarlierTraining:
    model, sites = EARLIER.model.replace(round=round), {OWN: OWN, "south": "south"}
    return EARLIER.replace(name="digits", uid=uid, model=model, participants=sites)


def announce(names, earlier=None, **spec) -> Announcement:
    members = [{"name": name, "site": name} for name in names]
    model = {"model": {"from": "./private/out"}} if earlier else {}
    training = a_training(**{"participants": members, **model, **spec})
    training = training.replace(status=training.status.replace(earlier=earlier))
    document = json.dumps(Announcement.from_training(training).to_document())
    assert "private" not in document
    return Announcement.from_document(json.loads(document))


def tell(site: OwnedSite, offer, announcement: Announcement | None) -> str:
    """Ask for the offer, and return the notice as it has traveled."""
    said = announcement and announcement.introduction
    about = {"uid": offer.task.uid, "name": offer.task.training, "participants": (OWN,)}
    notice = TrainingNotice(**about, phase="Training", round=1, rounds=5, introduction=said)
    sent = json.dumps(notice.to_document())
    notice = TrainingNotice.from_document(json.loads(sent), uid=notice.uid)
    site.consents.coordinator = Coordinator(list_notices=lambda: {notice.uid: notice})
    site.consents.check(offer, NOW)
    return sent


@pytest.fixture
def read_views(site, capsys, monkeypatch):
    """After a first training without a budget, the three views of the request for a second."""
    tell(site, an_offer(), announce([OWN, "south"], purpose="Read doses"))
    site.send(an_offer())

    def read() -> list[str]:
        views = [OwnerPage(site.root).read()]
        answers(monkeypatch, "n\n")
        for command in ("describe", "consent"):
            capsys.readouterr()
            assert main([command, f"second.{OWN}", f"--out={site.root}"]) == 0
            views.append(" ".join(capsys.readouterr().out.split()))
        return views

    return read


def test_every_view_names_the_model_and_the_newcomer(site, read_views) -> None:
    tell(site, SECOND, announce([OWN, "south", "east"], pin(), purpose="Read doses"))
    views = read_views()
    for view in views:
        assert "training digits after round 3, says the coordinator" in view
        assert f"east is new, says the coordinator. They would get a model that {HAS}" in view
        assert "Nothing that a consent covers has changed" not in view
    assert "Less protection" in views[0]
    site.agent.poll()
    assert read_entries(site.root, "consent refused")[0]["shown"]["start"]["newcomers"] == ["east"]


def test_withheld_names_do_not_reach_the_site(site, read_views) -> None:
    assert "east" not in tell(site, SECOND, announce([OWN, "south", "east"], pin()))
    for view in read_views():
        assert "Some members are new, says the coordinator" in view


@pytest.mark.parametrize(
    "announcement",
    [
        lambda: announce([OWN, "south"], pin(uid="6b6b6b6b-0000")),
        lambda: announce([OWN, "south"], pin(round=2)),
        lambda: announce([OWN, "south"], model={"claimName": "models", "path": "first"}),
        lambda: None,
    ],
    ids=["another training", "an earlier round", "an import", "an older coordinator"],
)
def test_a_model_that_the_log_does_not_know_may_have_learned(site, read_views, announcement):
    tell(site, SECOND, announcement())
    for view in read_views():
        assert (MAY in view, HAS in view, "members are new" in view) == (True, False, False)


def test_a_new_model_has_new_members_too(site, read_views) -> None:
    tell(site, SECOND, announce([OWN, "south", "east"], purpose="Read doses"))
    for view in read_views():
        assert ("east is new" in view, "learned from your data" in view) == (True, False)


def test_a_known_name_at_another_site_is_new() -> None:
    members = [{"name": OWN, "site": OWN}, {"name": "south", "site": "elsewhere"}]
    said = announce([], pin(), participants=members, purpose="Read doses").introduction
    assert said.start.newcomers == ["south"]


def test_no_owner_is_asked_before_the_model_is_known() -> None:
    assert announce([OWN], pin()).requests
    assert not announce([OWN], model={"from": "digits"}).requests
