"""Every view says the same about whom sealing relies on."""

import pytest

from fedtrain.identity import roster_text
from tests.support.guarantee_views import Views
from tests.support.sites.owner_page import SEALED, SEALING, OwnedSite

pytestmark = pytest.mark.promise

PHRASES = {
    "either": "as long as either key holder is honest",
    "other": "only as long as the other one is honest",
    "every": "with the key of any one key holder can read",
    "coordinator": "its administrators could read single updates",
    "minimum": "minimum below 4 lets it read",
}


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("holders", "hosted", "verdict"),
    [
        (2, "", ["either"]),
        (2, "c", ["either"]),
        (2, "cd", ["either", "minimum"]),
        (2, "a", ["other"]),
        (2, "ab", ["coordinator"]),
        (3, "", ["every"]),
        (3, "c", ["coordinator"]),
    ],
)
def test_all_views_agree(tmp_path, holders, hosted, verdict):
    views = Views(tmp_path, hosted, holders).train()
    site, seeds = views.notify_site(), dict.fromkeys(views.roster.holders, "s")
    site.send(site.start(budget=None, **SEALING), **SEALED | {"seeds": seeds})
    texts = views.read_request() | {"plan": views.plan(), "owner's log": site.read("log")}
    texts |= {
        f"{name}, unread": text for name, text in views.read_request(has_roster=False).items()
    }
    finished = views.read_coordinator()
    texts |= {name: finished[name] for name in ("describe", "page")}
    if not hosted:  # a roster does not say who is hosted
        texts["keys accept"] = " ".join(roster_text.describe_roster(views.roster))
    said = {name: [key for key in PHRASES if PHRASES[key] in texts[name]] for name in texts}
    assert said == dict.fromkeys(texts, verdict)


def test_nobody_is_warned_of_missing_noise_if_there_is_noise(tmp_path):
    site = OwnedSite(tmp_path / "site")
    site.send(site.train(site.start(**SEALING)), **SEALED)
    asked = Views(tmp_path, "", colluders=1).train().read_request()["request's page"]
    for text in asked, site.read("log"):
        assert "open only the sum" in text
        assert "Weak secure aggregation" not in text
        assert "comparing sums" not in text
