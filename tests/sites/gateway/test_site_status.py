"""Tests the status that the gateway writes into a FederatedSite."""

from fedoperator.api.site import SiteStatus
from fedoperator.sites.gateway.site_status import next_status


def test_a_site_that_fell_silent_before_the_first_check_is_away():
    said = next_status(SiteStatus(), is_connected=False, agent="0.2.0", work="")
    assert (said.state, said.agent) == ("Away", "0.2.0")


def test_a_site_that_has_never_connected_stays_unknown():
    for is_there in (None, False):
        assert next_status(SiteStatus(), is_there, agent="", work="") == SiteStatus()
