"""A participant that keeps crashing burns little GPU time, and is tried again after a fix."""

from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

import pytest

from fedoperator.api.site import SiteStatus
from fedoperator.api.training import LOCAL_NAMESPACE
from fedoperator.report.text import activity
from fedoperator.rounds.decide import needs_sites
from fedoperator.rounds.observed import Failure, Observed
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_training, with_a_budget

MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)
GPU = {"image": "digits", "command": ["train"], "resources": {"limits": {"nvidia.com/gpu": "1"}}}


def crash(
    cluster: SimulatedCluster, after: timedelta, failure: Failure = Failure.COUNTED, **result: Any
) -> Any:
    """Let south's next attempt run and fail. Returns how long it had waited for that attempt."""
    since = cluster.now
    while not [key for key in cluster.settle().active_tasks() if key.participant == "south"]:
        cluster.now = cluster.last_plan.wake_at
    waited, key = cluster.now - since, cluster.task("south")
    cluster.mark_ready(key)
    cluster.settle().now += after
    cluster.fail(key, failure, **result)
    cluster.settle()
    return waited


def needing_south(cluster: SimulatedCluster) -> SimulatedCluster:
    cluster.in_round(1)
    for key in cluster.active_tasks(Role.TRAIN):
        if key.participant != "south":
            cluster.succeed(key)
    return cluster.settle()


def waiting_for_south(cluster: SimulatedCluster) -> SimulatedCluster:
    """A cluster in which the next attempt is 110 minutes away."""
    needing_south(cluster)
    for _ in range(3):
        crash(cluster, 30 * MINUTE)
    cluster.advance_time(minutes=10)
    assert not cluster.settle().active_tasks(Role.TRAIN)
    return cluster


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_the_waits_grow_until_the_attempts_run_a_seventeenth_of_the_time(make):
    cluster = needing_south(make(2))
    hours = [crash(cluster, 30 * MINUTE) // HOUR for _ in range(12)]
    assert hours == [0, 0, 0, 2, 3, 4, 5, 6, 7, 8, 8, 8]


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_a_new_checkpoint_excuses_ten_crashes_in_a_round(make):
    cluster = needing_south(make(2))
    hours = [crash(cluster, 30 * MINUTE, advanced=True) // HOUR for _ in range(15)]
    assert hours == [0] * 13 + [2, 3]


@pytest.mark.parametrize("retries", [0, 2])
def test_an_excused_crash_neither_uses_nor_restores_a_retry(retries):
    cluster = needing_south(a_cluster(3, retries=retries))
    for _ in range(retries + 1):
        crash(cluster, HOUR, advanced=True)
        assert cluster.participant("south").state == "Retrying"
        assert cluster.training.status.phase == "Training"
        crash(cluster, HOUR)
    assert cluster.participant("south").state == "Failed"


def test_no_checkpoint_excuses_bad_data_or_a_crash_with_a_budget():
    plain, private = a_cluster(2), with_a_budget(a_cluster(2, retries=0))
    for cluster, failure in ((plain, Failure.DATA), (private, Failure.COUNTED)):
        crash(needing_south(cluster), HOUR, failure, advanced=True)
        assert cluster.participant("south").state == "Failed"


@pytest.mark.parametrize("failure", [Failure.COUNTED, Failure.DATA])
def test_no_wait_is_longer_than_a_day(failure):
    cluster = needing_south(a_cluster(2))
    assert max(crash(cluster, 10 * HOUR, failure) for _ in range(5)) == 24 * HOUR


@pytest.mark.parametrize(
    "minutes", [[600, 1], [0.25] * 40, [0.25, 0.25, 600, 1], [600, 0.1, 0.1, 1]]
)
def test_a_single_or_brief_failure_costs_at_most_the_usual_back_off(minutes):
    cluster = needing_south(a_cluster(2, retries=0))
    assert max(crash(cluster, count * MINUTE) for count in minutes) <= 5 * MINUTE


def test_evictions_do_not_count():
    cluster = needing_south(a_cluster(2, retries=0))
    waits = [crash(cluster, HOUR, one) for one in (*[Failure.FREE] * 3, *[Failure.COUNTED] * 2)]
    assert max(waits) < MINUTE


def test_an_update_that_is_always_rejected_waits_too():
    cluster = needing_south(a_cluster(2))
    for _ in range(2):
        cluster.succeed(cluster.task("south"), seconds=1800)
        [aggregation] = cluster.settle().active_tasks(Role.AGGREGATE)
        verdicts = {"verdicts": ".a", "reasons": {"a": "NotFinite"}}
        cluster.fail(aggregation, Failure.VERDICTS, "TooFewAccepted", **verdicts)
        cluster.settle().advance_time(minutes=10)
        cluster.settle()
    assert cluster.participant("south").state == "Rejected"
    assert cluster.last_plan.wake_at == cluster.now + 50 * MINUTE


def test_the_status_an_event_and_the_progress_show_the_next_attempt():
    cluster = waiting_for_south(a_cluster(2))
    status, when = cluster.training.status, "the next attempt is at 2026-01-01 03:30 UTC"
    assert (status.phase, status.reason) == ("Blocked", "QuorumMissed")
    assert when in status.message
    assert any(when in event.message and event.warning for event in cluster.events)
    view = activity.describe(cluster.training, [cluster.round()], cluster.now)
    assert "next attempt of south in 1h50m" in view.format_line()


def test_an_edit_brings_an_attempt_at_once_and_forgets_the_crashes():
    cluster = waiting_for_south(a_cluster(2)).edit_spec(rounds=4)
    assert max(crash(cluster, 30 * MINUTE) for _ in range(3)) < MINUTE


def test_an_edit_during_the_attempt_that_still_fails_is_tried_soon():
    cluster = waiting_for_south(a_cluster(2))
    cluster.advance_time(hours=2)
    cluster.mark_ready(cluster.settle().task("south"))
    cluster.settle().edit_spec(rounds=4).settle().advance_time(minutes=30)
    cluster.fail(cluster.task("south"))
    assert crash(cluster, MINUTE) < MINUTE


def test_a_rerun_brings_an_attempt_at_once():
    cluster = waiting_for_south(a_cluster(2))
    cluster.restarted_at = cluster.now
    assert crash(cluster, MINUTE) == timedelta()


def after_brief_crashes() -> SimulatedCluster:
    cluster = needing_south(a_cluster(2, retries=0))
    for _ in range(5):
        crash(cluster, timedelta(seconds=1))
    cluster.advance_time(seconds=2)
    return cluster.settle()


def test_a_rerun_also_ends_the_usual_back_off_but_only_once():
    cluster = after_brief_crashes()
    cluster.restarted_at = cluster.now
    assert [crash(cluster, timedelta()).total_seconds() for _ in range(2)] == [0, 64]


def test_the_progress_shows_the_end_of_the_usual_back_off():
    cluster = after_brief_crashes()
    view = activity.describe(cluster.training, [cluster.round()], cluster.now)
    assert "blocked, next attempt in 30s" in view.format_line()


def test_another_attempt_is_not_announced_as_the_end_of_the_block():
    events = [one.message for one in after_brief_crashes().events if one.reason == "Unblocked"]
    assert events == ["round 1: trying again to reach the quorum"] * 4


@dataclass
class WithSites(SimulatedCluster):
    sites: dict[str, SiteStatus] = field(default_factory=dict)

    def observed(self, children: Any = None) -> Observed:
        sites = dict(self.sites) if needs_sites(self.training) else None
        return replace(super().observed(children), sites=sites)


def test_only_a_later_restart_or_consent_of_its_own_site_brings_an_attempt_at_once():
    people = [{"name": name, "site": name} for name in ("north", "south")]
    options = {"quorum": {"minimum": 2, "deadline": "9h"}, "trainer": {"command": ["train"]}}
    cluster = waiting_for_south(WithSites(training=a_training(people, **options)))
    cluster.sites = {
        "north": SiteStatus(renewed_at=cluster.now),
        "south": SiteStatus(renewed_at=cluster.now - 20 * MINUTE),
    }
    assert not cluster.settle().active_tasks()
    assert cluster.last_plan.wake_at < cluster.now + MINUTE
    cluster.sites["south"] = SiteStatus(renewed_at=cluster.now)
    assert crash(cluster, MINUTE) == timedelta()


def test_another_participant_is_invited_again_meanwhile_with_its_own_back_off():
    cluster = a_cluster(2, retries=0).in_round(1)
    for _ in range(2):
        crash(cluster, HOUR)
    for _ in range(3):
        cluster.fail(cluster.task("north"))
        assert not cluster.settle().active_tasks()
        cluster.advance_time(minutes=5)
        assert [key.participant for key in cluster.settle().active_tasks()] == ["north"]
        assert "the next attempt is at" in cluster.training.status.message


def test_a_published_round_forgets_the_crashes():
    cluster = waiting_for_south(a_cluster(2))
    assert cluster.run_to_end().training.status.message == "3 rounds published"
    assert cluster.round(1).status.crash_loops is None


def test_idle_pods_of_a_blocked_training_stop_unless_they_may_lose_state():
    people = [{"name": "north", "scratch": {"claimName": "n"}}, {"name": "south"}, {"name": "east"}]
    cluster = needing_south(a_resident_cluster(people, trainer=GPU, quorum={"minimum": 3}))
    for _ in range(3):
        crash(cluster, 30 * MINUTE)
    cluster.advance_time(minutes=9)
    assert {key.participant for key in cluster.settle().resident_jobs()} == {"north", "east"}
    assert cluster.last_plan.wake_at == cluster.now + MINUTE
    cluster.advance_time(minutes=1)
    assert {key.participant for key in cluster.settle().resident_jobs()} == {"east"}
    assert "the idle pods of east hold their GPUs" in cluster.training.status.message
    assert cluster.run_to_end().training.status.message == "3 rounds published"


@pytest.mark.parametrize(("length", "left"), [({"steps": 4}, []), ({"duration": "1m"}, ["north"])])
def test_idle_pods_stay_if_only_they_have_a_recipes_position_in_the_records(length, left):
    recipe = {"name": "SFT", "data": {"files": ["*.jsonl"]}, **length}
    cluster = waiting_for_south(a_resident_cluster(2, recipe=recipe))
    assert [key.participant for key in cluster.resident_jobs()] == left


def test_idle_processes_of_a_local_run_stop_because_each_has_a_scratch_folder():
    cluster = a_resident_cluster(2, trainer=GPU)
    cluster.training = cluster.training.replace(namespace=LOCAL_NAMESPACE)
    assert not list(waiting_for_south(cluster).resident_jobs())
    assert "scratch claim" not in cluster.training.status.message


def test_an_idle_timeout_of_the_user_decides_instead():
    people = [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")]
    cluster = waiting_for_south(a_resident_cluster(people, idleTimeout="24h"))
    assert [key.participant for key in cluster.resident_jobs()] == ["north"]


@pytest.mark.parametrize(
    ("has_recipe", "failure", "is_said"),
    [
        (True, Failure.DATA, True),
        (True, Failure.CONTRACT, True),
        (True, Failure.COUNTED, False),
        (False, Failure.DATA, False),
    ],
)
def test_a_recipes_refusal_says_that_another_recipe_needs_a_new_training(
    has_recipe, failure, is_said
):
    spec = {"recipe": {"name": "SFT", "data": {"files": ["*.csv"]}}} if has_recipe else {}
    cluster = needing_south(a_cluster(2, retries=0, **spec))
    crash(cluster, MINUTE, failure)
    assert cluster.training.status.reason == "QuorumMissed"
    assert ("spec.recipe needs a new training" in cluster.training.status.message) == is_said
