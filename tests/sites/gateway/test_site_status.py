"""Tests the status that the gateway keeps for each site."""

from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from fedoperator.api.site import MAX_TRAININGS, SiteStatus, SiteTraining
from fedoperator.sites.gateway.liveness import SiteLiveness
from fedoperator.sites.gateway.server import Gateway
from fedoperator.sites.gateway.site_records import SiteRecords
from fedoperator.sites.gateway.site_status import (
    ClusterWriter,
    add_activity,
    is_urgent,
    update_connection,
)

NOW = datetime.now(UTC)
STARTING, SETTLED = timedelta(hours=1), timedelta(0)
"""Timeouts with which a new gateway cannot tell yet, or can tell, that a silent site is away."""


@pytest.mark.parametrize("timeout", [STARTING, SETTLED])
@pytest.mark.parametrize("old", [SiteStatus(), SiteStatus(state="Away", reason="Stopped")])
def test_a_new_gateway_keeps_what_is_known_about_a_site_that_does_not_connect(old, timeout):
    assert update_connection(old, "north", SiteLiveness(timeout), NOW) == old


@pytest.mark.parametrize(
    ("timeout", "minutes", "state"),
    [(STARTING, 1, "Connected"), (STARTING, 10, "Away"), (SETTLED, 1, "Away")],
)
def test_a_site_stays_connected_only_across_a_quick_restart(timeout, minutes, state):
    old = SiteStatus(
        state="Connected", agent="0.2.0", last_contact=NOW - timedelta(minutes=minutes)
    )
    new = update_connection(old, "north", SiteLiveness(timeout), NOW)
    assert (new.state, new.agent, new.last_contact) == (state, "0.2.0", old.last_contact)
    assert bool(new.message) == (state == "Away")


def test_a_site_that_left_before_the_first_check_is_away():
    liveness = SiteLiveness()
    liveness.record_goodbye("north", "0.2.0")
    new = update_connection(SiteStatus(), "north", liveness, NOW)
    assert (new.state, new.reason, new.agent) == ("Away", "Stopped", "0.2.0")


def test_records_add_to_the_stored_ones_unless_the_training_is_another():
    stored = [SiteTraining(name="digits", uid="1", consents={"a": "Given"}, check="Failed")]
    records = SiteRecords()
    records.record("north", SiteTraining(name="digits", uid="1", check="Passed"))
    records.record(
        "north", SiteTraining(name="digits", uid="1", consents={"b": "Refused"}, has_result=True)
    )
    assert records.merge("north", stored)["digits"] == stored[0].replace(
        consents={"a": "Given", "b": "Refused"}, check="Passed", has_result=True
    )
    assert list(records.merge("south", stored).values()) == stored
    records.record("north", SiteTraining(name="digits", uid="2", consents={"a": "Pending"}))
    assert records.merge("north", stored)["digits"].check is None


def test_a_status_keeps_the_newest_trainings():
    stored = [SiteTraining(name=f"t{n}", uid=str(n)) for n in range(MAX_TRAININGS)]
    records = SiteRecords()
    records.record("north", SiteTraining(name="a-new-one", uid="x", check="Passed"))
    kept = add_activity(records.merge("north", stored).values(), [])
    assert [one.name for one in kept] == [*(one.name for one in stored[1:]), "a-new-one"]


def test_progress_and_contact_can_wait_but_a_consent_cannot():
    training = SiteTraining(name="digits", uid="1", consents={"north": "Pending"})
    old = SiteStatus(state="Connected", trainings=[training])
    busy = old.replace(last_contact=NOW, work="x", trainings=[training.replace(activity="x")])
    assert not is_urgent(old, busy)
    assert is_urgent(old, old.replace(trainings=[training.replace(consents={"north": "Given"})]))


async def test_a_gateway_stores_a_token_before_it_exits_however_recent_its_last_write(tmp_path):
    async def write(site, status):
        site["status"] = status

    site = {}
    store = Mock(sites={"north": site}, tasks_by_site=dict, write_site_status=write)
    gateway = Gateway(store, tmp_path)
    writer = ClusterWriter(gateway, store)
    for token in ("a" * 32, "b" * 32):
        gateway.records.tokens["north"] = token
        await writer.sync()
    assert site["status"]["token"] == "a" * 32
    await writer.flush()
    assert site["status"]["token"] == "b" * 32
