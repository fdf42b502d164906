"""Tests how the views word what a training is doing."""

from datetime import timedelta
from typing import Any

from fedoperator.api.round import FederatedRound
from fedoperator.api.site import SiteTraining
from fedoperator.api.training import Training
from fedoperator.cli.commands import describe
from fedoperator.report.pages import page
from fedoperator.report.text import activity
from fedoperator.report.text.sites_table import SiteView
from fedoperator.rounds.status import activity as rule
from fedtrain.contract import ProgressRecord, Role, Stage
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

FIGURES: dict[str, Any] = {"step": 30, "total": 120, "loss": 0.5123, "gpu_memory": 3 * 2**30}
FIGURES |= {"speed": 1200, "unit": "Tokens", "stage": Stage.TRAINING}


def list_records(cluster: SimulatedCluster) -> list[FederatedRound]:
    return [record for _, record in sorted(cluster.rounds.items())]


def report(cluster: SimulatedCluster, **left: float) -> Training:
    """The training once these participants have said how many seconds they have `left`."""
    records = {}
    for name, seconds in left.items():
        cluster.mark_ready(key := cluster.task(name))
        task = rule.format_key(key)
        records[task] = ProgressRecord(uid="1", task=task, seconds_left=seconds, **FIGURES)
    training = cluster.settle().training
    found = rule.build(training, list_records(cluster), records, cluster.now)
    return training.replace(status=training.status.replace(activity=found))


def show(training: Training, cluster: SimulatedCluster, after: float = 0) -> activity.View:
    now = cluster.now + timedelta(seconds=after)
    view = activity.describe(training, list_records(cluster), now)
    assert view is not None
    return view


MINUTES = {Role.TRAIN: 10, Role.EVALUATE: 5, Role.PERSONALIZE: 20, Role.ALONE: 45}


class TimedTraining:
    """Four rounds, a fine-tuning and the baseline Alone, whose tasks take `MINUTES`."""

    def __init__(self) -> None:
        evaluation = {"by": "Participants", "baselines": ["Initial", "Alone"], "every": 4}
        fields = {"evaluation": evaluation, "personalization": {"fineTune": {}}}
        self.cluster, self.known, self.estimates = a_cluster(2, rounds=4, **fields), None, {}

    def estimate(self) -> str:
        cluster = self.cluster.settle()
        status = cluster.training.status.replace(activity=self.known)
        training = cluster.training.replace(status=status)
        self.known = rule.build(training, list_records(cluster)[-2:], {}, cluster.now)
        view = show(training.replace(status=status.replace(activity=self.known)), cluster)
        return view.end.partition("all done in about ")[2]

    def run_until(self, stop: Role | None) -> list:
        """Return the tasks of that role, before they start."""
        cluster = self.cluster
        while not cluster.settle().training.status.terminal:
            # As in resident pods, an evaluation comes before the next round.
            role = min((key.role for key in cluster.active_tasks()), key=Role.TRAIN.__eq__)
            keys = cluster.active_tasks(role)
            if role == stop:
                return keys
            for key in keys:
                cluster.mark_ready(key)
            self.estimates[role, cluster.settle().training.status.round] = self.estimate()
            cluster.advance_time(minutes=MINUTES.get(role, 0))
            for key in keys:
                cluster.succeed(key, **({"seconds": 600} if role == Role.TRAIN else {}))
        return []


def test_the_whole_training_is_estimated_from_its_rounds_and_evaluations() -> None:
    timed = TimedTraining()
    timed.run_until(None)
    expected = {(Role.TRAIN, 3): "1h30m", (Role.EVALUATE, 4): "1h10m"}
    expected |= {(Role.PERSONALIZE, 4): "1h5m", (Role.ALONE, 4): "45m"}
    assert expected.items() <= timed.estimates.items()


def test_a_phase_that_waits_or_is_long_overdue_has_no_estimate() -> None:
    timed = TimedTraining()
    keys = timed.run_until(Role.PERSONALIZE)
    assert timed.estimate() == ""
    for key in keys:
        timed.cluster.mark_ready(key)
    assert timed.estimate() == "1h5m"
    timed.cluster.advance_time(minutes=41)
    assert timed.estimate() == ""


def test_a_task_that_starts_late_gets_its_whole_time() -> None:
    timed = TimedTraining()
    first, second = timed.run_until(Role.ALONE)
    timed.cluster.mark_ready(first)
    timed.cluster.settle().advance_time(minutes=40)
    timed.cluster.succeed(first)
    timed.cluster.mark_ready(second)
    assert timed.estimate() == "45m"


def test_a_line_has_the_slowest_participant_and_the_end() -> None:
    cluster = a_cluster(rounds=3).in_round(1)
    view = show(report(cluster, north=60, south=600, east=30), cluster)
    assert view.format_line() == (
        "round 1/3: training, 0 of 3 done; south at step 30/120, loss 0.5123, 1,200 tokens/s, "
        "GPU 3 GiB, 10m left; final round ends in about 30m, this one in 10m"
    )
    assert [(row.name, row.share) for row in view.rows] == [
        (name, 0.25) for name in ("south", "north", "east")
    ]


def test_old_figures_count_down_and_give_way_to_the_round() -> None:
    cluster = a_cluster().in_round(1)
    training = report(cluster, north=60, south=600, east=20)
    cluster.succeed(cluster.task("south"))
    north, east, south = show(training, cluster.settle(), after=25).rows
    assert (north.time, east.time) == ("35s left", "for 25s")
    assert (south.stage, south.steps, south.figures) == ("done", "", "")


def test_a_retry_comes_first_without_the_figures_of_the_failed_attempt() -> None:
    cluster = a_cluster().in_round(1)
    training = report(cluster, north=60, south=600, east=20)
    cluster.fail(cluster.task("east"))
    first = show(training, cluster.settle()).rows[0]
    assert (first.name, first.steps, bool(first.problem)) == ("east", "", True)


def test_many_participants_are_shortened() -> None:
    cluster = a_cluster(30).in_round(1)
    view = show(cluster.training, cluster)
    assert (len(view.rows), view.more) == (activity.MAX_ROWS, 30 - activity.MAX_ROWS)
    assert "27 more" in view.format_line()


def test_describe_and_the_page_show_the_same() -> None:
    cluster = a_cluster().in_round(1)
    training, records = report(cluster, north=60, south=600, east=20), list_records(cluster)
    text = page.render(training, records)
    assert all(cell in text for cell in show(training, cluster).rows[0].cells)
    assert '<progress value="0.25"' in text
    assert "step 30" not in page.render(training, records, is_active=False)
    said = list(describe.summarize(training, records, "here", "digits", False))
    assert f"Now:         {show(training, cluster).headline}" in said


def test_describe_names_the_evaluation_of_the_initial_model() -> None:
    cluster = a_cluster(evaluation={"by": "Participants", "baselines": ["Initial"]})
    for role in (Role.PREPARE, Role.INIT):
        cluster.settle().succeed_all(role)
    cluster.mark_ready(cluster.task("north", Role.EVALUATE))
    training, records = cluster.settle().training, list_records(cluster)
    said = "\n".join(describe.summarize(training, records, "here", "digits", False))
    assert "evaluating the initial model, 0 of 3 done" in said
    assert "north: running" in show(training, cluster).format_line()


def test_sites_without_a_task_are_named_too() -> None:
    cluster = a_cluster().settle()
    asked = SiteTraining(name="digits", uid="1", consents={"north": "Pending", "east": "Pending"})
    sites = [
        SiteView(name="a", state="Connected", trainings=[asked]),
        SiteView(name="b", state="Unknown"),
    ]
    view = activity.describe(cluster.training, list_records(cluster), cluster.now, sites)
    assert view is not None
    assert view.waits == "waiting for consent from east, north; not connected: b"
