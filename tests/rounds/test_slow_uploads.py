"""A deadline spares an upload while the round has to wait anyway, or else names the remedy."""

from datetime import UTC, datetime
from typing import Any

import pytest

from fedoperator.resources import job_status, remote_job_status
from fedoperator.resources.site_protocol import Progress
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

UPLOADING = Progress(state="Ready", reason="Uploading", message="uploaded 40% of 26 MiB")
FAILING = Progress(reason="UploadFailing", message="the upload keeps failing")
DOWNLOADING = Progress(reason="Downloading", message="downloaded 40% of 26 MiB")


def report(cluster: SimulatedCluster, name: str, progress: Progress) -> None:
    key = cluster.task(name)
    (job,) = (job for job in cluster.jobs.values() if job.key == key)
    job = job_status.apply_progress(job, progress)
    cluster._replace(key, state=job.state, problem=job.problem)
    cluster.settle()


def with_north_uploading(progress: Progress = UPLOADING, **quorum: Any) -> SimulatedCluster:
    """A round in which south has reported, and east has not started yet."""
    cluster = a_cluster(participants=3, quorum={"deadline": "10m", **quorum}).in_round(1)
    cluster.mark_ready(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    report(cluster.settle(), "north", progress)
    return cluster


def north_after(cluster: SimulatedCluster, minutes: float) -> Any:
    cluster.advance_time(minutes=minutes)
    return cluster.settle().participant("north", 1)


def test_an_upload_that_the_quorum_needs_continues_after_the_deadline():
    cluster = with_north_uploading(minimum=3)
    cluster.succeed(cluster.task("east"))
    assert north_after(cluster, 9).message == UPLOADING.message
    for minutes in (2, 1000):
        north = north_after(cluster, minutes)
        assert (north.state, north.reason, north.attempt) == ("Running", "UploadOverdue", 1)
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Training", "UploadOverdue")
    assert [event.reason for event in cluster.events if event.warning] == ["UploadOverdue"]
    cluster.succeed(cluster.task("north"))
    assert cluster.settle().round(1).status.phase == "Aggregating"


def test_an_upload_is_late_once_the_round_can_close_without_it():
    cluster = with_north_uploading(minimum=2)
    assert north_after(cluster, 11).state == "Running"
    cluster.succeed(cluster.task("east"))
    north = north_after(cluster, 0)
    assert (north.state, north.failure) == ("Late", "Counted")
    assert "uploaded 40% of 26 MiB; raise spec.quorum.deadline" in north.message


def test_an_upload_continues_while_another_participant_still_has_time():
    cluster = with_north_uploading(minimum=1)
    north_after(cluster, 5)
    cluster.mark_ready(cluster.task("east"))
    assert north_after(cluster.settle(), 9).state == "Running"
    assert north_after(cluster, 2).state == "Late"


@pytest.mark.parametrize("quorum", [{"minimum": 2}, {"minimum": 3, "onMiss": "Fail"}])
def test_a_site_cannot_hold_up_a_round_forever_that_has_another_way_out(quorum):
    cluster = with_north_uploading(**quorum)
    assert north_after(cluster, 99).state == "Running"
    wake_at = cluster.reconcile().wake_at
    assert wake_at is not None
    assert north_after(cluster, 1).state == "Late"
    assert wake_at <= cluster.now


@pytest.mark.parametrize(("last", "state"), [(UPLOADING, "Running"), (Progress(), "Late")])
def test_an_outage_costs_no_finished_update_that_the_round_needs(last, state):
    cluster = with_north_uploading(last.with_hold("SiteAway", "north is silent"), minimum=3)
    assert (north := north_after(cluster, 11)).attempt == 1
    assert north.state == state


def test_a_failing_upload_is_kept_only_if_the_round_needs_everybody():
    assert north_after(with_north_uploading(FAILING, minimum=2), 11).state == "Late"
    cluster = with_north_uploading(FAILING, minimum=3)
    assert north_after(cluster, 11).state == "Running"
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "UploadFailing")


@pytest.mark.parametrize(
    ("progress", "phase"),
    [(DOWNLOADING, "Training"), (Progress(reason="DownloadFailing"), "Blocked")],
)
def test_only_a_failing_download_blocks_a_training(progress, phase):
    cluster = a_cluster(participants=3, quorum={"minimum": 3}).in_round(1)
    report(cluster, "north", progress)
    assert cluster.training.status.phase == phase


@pytest.mark.parametrize("progress", [UPLOADING, DOWNLOADING, FAILING])
def test_the_state_of_a_transfer_survives_the_report_and_the_status_of_a_job(progress):
    assert Progress.from_document(progress.to_report(), from_site=True) == progress
    for stored in (progress, progress.with_hold("SiteAway", "away")):
        status = remote_job_status.build_status({}, stored, datetime.now(UTC))
        assert remote_job_status.read_progress({"status": status}) == stored


def test_an_older_coordinator_sees_no_reason_in_a_moving_transfer():
    assert DOWNLOADING.to_report()["reason"] == UPLOADING.to_report()["reason"] == ""
