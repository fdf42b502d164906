"""When exactly a task is late, and what its message says. All times are minutes."""

from dataclasses import dataclass, field, replace
from datetime import timedelta

import pytest

from fedoperator.api.task_status import FineTuneStatus, OpeningStatus, TaskStatus
from fedoperator.common.pauses import Pause
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import AttemptKey, Problem, WorkloadState, WorkloadStatus
from fedoperator.rounds.participants import absence, deadline, outages
from fedtrain.contract import Role
from tests.support.rounds.builders import NAMES, PRIVATE, a_round, at, build_tasks
from tests.support.rounds.simulator import a_training, sealed

NEVER, MUCH_LATER, MOMENT = None, 10_000, 0.01
FAIL, NO_DEADLINE, ALL_THREE = {"onMiss": "Fail"}, {"deadline": None}, {"minimum": 3}
CONFIRMED = {"heard_at": at(15)}
PAUSE = {"pauses": (Pause(start=at(6), end=at(8)),)}
IN_LINE = {"in_line": {(Role.TRAIN, "north")}}
TWO_HOLDERS, THREE_HOLDERS = sealed(3, holders=2), sealed(3, holders=3)
FIELDS = {  # the round's phase, the field with the tasks, and their class
    Role.TRAIN: ("Training", "participants", TaskStatus),
    Role.OPEN: ("Opening", "openings", OpeningStatus),
    Role.EVALUATE: ("Published", "evaluation", TaskStatus),
    Role.PERSONALIZE: ("Published", "personalization", FineTuneStatus),
    Role.ALONE: ("Published", "alone", TaskStatus),
}


@dataclass(frozen=True)
class Case:
    """North's task in round 2 of 3, with a quorum of one and a deadline of 10.

    Its Job was created at 1. At 3, the operator first saw the round as it is, and started its
    clocks. If it runs, it has done so since 5. `states` are those of north, south and east, and
    each dict changes fields of the object that it names. test_holds.py has the longer histories.
    """

    states: str
    role: Role = Role.TRAIN
    sites: tuple[str, ...] = ()
    quorum: dict = field(default_factory=dict)
    spec: dict = field(default_factory=dict)
    task: dict = field(default_factory=dict)
    others: dict = field(default_factory=dict)
    job: dict | None = field(default_factory=dict)
    context: dict = field(default_factory=dict)

    def build(self, now):
        """The context at the minute `now`, the round, and north's task."""
        phase, tasks_field, kind = FIELDS[self.role]
        task, *others = build_tasks(self.states, kind, message="40%; 2 MB/s")
        task = task.replace(started_at=at(5) if task.state == "Running" else None)
        tasks = [task, *(other.replace(**self.others) for other in others)]
        rnd = a_round(2, phase=phase, prepare=TaskStatus(state="Reported"), **{tasks_field: tasks})
        seen = deadline.enforce(self.build_context(task, 3), rnd)
        task, *others = getattr(seen, tasks_field)
        task = task.replace(**{"not_before": None, **self.task})
        rnd = rnd.replace(status=seen.replace(**{tasks_field: [task, *others]}))
        return self.build_context(task, now), rnd, task

    def build_context(self, task, now):
        context = Context(self.build_training(), self.build_jobs(task, now), {}, at(now))
        return replace(context, **{"prepared": True, **self.context})

    def build_training(self):
        members = [{"name": n, "site": n if n in self.sites else None} for n in NAMES[:3]]
        quorum = {"minimum": 1, "deadline": "10m", **self.spec.get("quorum", {}), **self.quorum}
        return a_training(**{**self.spec, "participants": members, "quorum": quorum})

    def build_jobs(self, task, now):
        if self.job is None:
            return {}
        job = WorkloadStatus(
            key=AttemptKey(self.role, 2, "north", 1),
            name="north",
            created_at=at(1),
            state=WorkloadState.READY if task.state == "Running" else WorkloadState.PENDING,
            problem=Problem(reason=task.reason, message="") if task.reason else None,
            at_site="north" in self.sites,
            heard_at=at(now) if task.state == "Running" and not task.reason else None,
        )
        job = replace(job, **self.job)
        return {job.key: job}

    def enforce(self, now):
        """North's task after the deadlines were enforced at the minute `now`."""
        context, rnd, _ = self.build(now)
        return next(
            task for _, task in deadline.enforce(context, rnd).tasks() if task.name == "north"
        )

    def list_wake_ups(self, now):
        context, rnd, task = self.build(now)
        return set(deadline.list_moments(context, rnd, self.role, task)) - {None}


def at_site(states, role=Role.TRAIN, **changes):
    return Case(states, role, sites=NAMES[:3], **changes)


def check_late_at(case, minute):
    if minute is NEVER:
        assert case.enforce(MUCH_LATER).state != "Late"
        return
    assert case.enforce(minute - MOMENT).state != "Late"
    assert at(minute) in case.list_wake_ups(minute - MOMENT)
    assert case.enforce(minute).state == "Late"


@pytest.mark.parametrize(
    ("case", "minute"),
    [
        (Case("Running"), 15),
        (Case("Running Reported", context={"is_room_taken": True}), 15),
        (Case("Running", job={"queue": "team-a"}), 15),
        (Case("Running", Role.EVALUATE), 15),
        (Case("Running", Role.OPEN), 15),
        (Case("Running", Role.ALONE), 35),  # two rounds and the evaluation
        (Case("Running", quorum=NO_DEADLINE), NEVER),
        (Case("Running", Role.OPEN, quorum=NO_DEADLINE), 35),  # key holders get half an hour
        (Case("Running", spec={"suspend": True}), NEVER),
        (Case("Running", context=IN_LINE), 15),
        (Case("Running", context=PAUSE), 17),
        (Case("Running", context={"restarted_at": at(9)}), 19),
        (at_site("Running", job=CONFIRMED, context={"restarted_at": at(9)}), 15),
        (at_site("Running", job={"heard_at": at(14)}), 18),
        (at_site("Running", job=CONFIRMED, quorum=FAIL), 15),
        (Case("Reported"), NEVER),
    ],
)
def test_a_running_task_has_one_deadline(case, minute):
    check_late_at(case, minute)


STARTED = {"started_at": at(2)}


@pytest.mark.parametrize(
    ("case", "minute"),
    [
        (Case("Invited Running"), NEVER),
        (Case("Invited Reported"), 13),
        (Case("Invited Reported", quorum={"minimum": 2}), NEVER),
        (Case("Invited Reported", context={"prepared": False}), NEVER),
        *((Case("Invited", role), 13) for role in FIELDS if role is not Role.TRAIN),
        (Case("Invited Reported", context=IN_LINE), NEVER),
        (Case("Invited Reported", context={"in_line": {(Role.TRAIN, "east")}}), 13),
        (at_site("Invited:Queued Reported"), 13),
        (at_site("Invited:Downloading Reported"), 13),
    ],
)
def test_a_waiting_task_has_one_deadline_once_it_holds_up_the_round_and_has_its_turn(case, minute):
    check_late_at(case, minute)


@pytest.mark.parametrize(("role", "can_fail"), [(Role.EVALUATE, True), (Role.INIT, False)])
def test_only_a_lost_evaluation_can_fail_a_training_without_rounds(role, can_fail):
    assert absence.can_fail_training(a_training(rounds=0).spec, role, a_round(0)) is can_fail


def test_an_evaluation_whose_clock_has_not_started_awaits_a_needed_site_without_a_limit():
    case = at_site("Running:SiteAway", Role.EVALUATE, quorum=ALL_THREE, context={"prepared": False})
    check_late_at(case, NEVER)


def test_the_aggregation_has_no_deadline_and_the_time_of_the_quorum_stays_on_record():
    context, _, _ = Case("Running").build(MUCH_LATER)
    running = TaskStatus(state="Running", started_at=at(5))
    rnd = a_round(2, phase="Aggregating", aggregation=running, quorum_at=at(3))
    assert deadline.enforce(context, rnd) == rnd.status


AWAY_SINCE_4 = {"not_before": at(104)}


@pytest.mark.parametrize(
    ("case", "minute"),
    [
        (at_site("Running:Uploading"), NEVER),
        (at_site("Running:Uploading", quorum=FAIL), 105),
        (at_site("Running:SiteAway", quorum=FAIL), 105),
        (at_site("Running:Uploading Reported"), 15),
        (at_site("Running:Uploading Reported Running", others={"started_at": at(100)}), 105),
        (at_site("Running:Downloading"), 15),
        (at_site("Invited:SiteAway", context={"watching_since": at(9)}), NEVER),
        (at_site("Invited:SiteAway", task=AWAY_SINCE_4), NEVER),
        (at_site("Invited:SiteAway", task=AWAY_SINCE_4, quorum=FAIL), 104),
        (at_site("Invited:SiteAway", task=AWAY_SINCE_4, quorum=FAIL, context=PAUSE), 106),
        (at_site("Invited:SiteAway Reported", task=AWAY_SINCE_4, quorum=FAIL), 13),
        (at_site("Invited:ConsentMissing", task=AWAY_SINCE_4, quorum=FAIL), NEVER),
        # The only score, and a score from a site that the next round needs:
        (at_site("Running:Uploading Failed Failed", Role.EVALUATE), 105),
        (at_site("Running:Uploading Reported Failed", Role.EVALUATE), 15),
        (at_site("Invited:SiteAway Reported", Role.EVALUATE, quorum=ALL_THREE), 103),
        (at_site("Retrying:SiteAway", Role.EVALUATE, task=STARTED), 13),
        (
            at_site(
                "Invited:SiteAway Running:Uploading",
                Role.EVALUATE,
                quorum={"minimum": 2},
                others={"started_at": at(9)},
            ),
            13,
        ),
        (at_site("Invited:SiteAway", Role.EVALUATE), 13),
        (at_site("Invited:SiteAway", Role.EVALUATE, task=AWAY_SINCE_4, spec={"rounds": 0}), 104),
        (at_site("Invited:SiteAway Reported", Role.EVALUATE, spec={"rounds": 0}), 13),
        (Case("Invited", Role.EVALUATE, spec={"rounds": 0}), 13),
        # It takes two key holders to open a sum.
        (at_site("Running:SiteAway Reported", Role.OPEN, spec=TWO_HOLDERS), 105),
        (at_site("Running:SiteAway Reported", Role.OPEN, spec=THREE_HOLDERS), 15),
        (at_site("Running:SiteAway Reported Running:SiteAway", Role.OPEN, spec=THREE_HOLDERS), 105),
        (at_site("Running:SiteAway Reported Failed", Role.OPEN, spec=THREE_HOLDERS), 105),
        (at_site("Running:Uploading Reported", Role.OPEN, spec=THREE_HOLDERS), 105),
    ],
)
def test_a_site_gets_more_time_only_while_the_round_has_to_wait_anyway(case, minute):
    check_late_at(case, minute)


@pytest.mark.parametrize(
    ("case", "minutes"),
    [
        (at_site("Running", Role.EVALUATE), {18, 103}),  # unless the gateway confirms it earlier
        (at_site("Running", Role.EVALUATE, quorum=NO_DEADLINE), set()),
        (at_site("Running:SiteAway", quorum=NO_DEADLINE), set()),
        (at_site("Invited:SiteAway", quorum=FAIL | NO_DEADLINE, task=AWAY_SINCE_4), set()),
        (at_site("Invited", Role.EVALUATE), {13, 103}),
        (at_site("Reported", Role.EVALUATE), set()),
        (Case("Running", Role.EVALUATE), {15}),
    ],
)
def test_the_operator_wakes_up_only_for_limits_that_apply(case, minutes):
    assert case.list_wake_ups(6) == {at(minute) for minute in minutes}


@pytest.mark.parametrize(
    ("case", "until"),
    [
        (at_site("Invited:SiteAway", quorum=FAIL), 106),
        (at_site("Invited:DownloadFailing", quorum=FAIL, task=AWAY_SINCE_4), 104),
        (at_site("Invited:SiteAway", quorum=FAIL, task={"not_before": at(500)}), 106),
        (at_site("Invited:SiteAway", quorum=FAIL | NO_DEADLINE), None),
        (at_site("Invited:SiteAway"), None),
        (at_site("Running:SiteAway", quorum=FAIL, task=AWAY_SINCE_4), None),
        # These times have another meaning, such as a back-off, and must stay.
        (at_site("Retrying:Disrupted", task={"not_before": at(7)}), 7),
        (Case("Invited", task={"not_before": at(7)}), 7),
    ],
)
def test_an_absence_that_can_fail_the_training_counts_from_when_it_is_noticed(case, until):
    assert case.enforce(6).not_before == at(until)


@pytest.mark.parametrize(
    ("case", "minute"),
    [
        (at_site("Invited:SiteAway"), 13),
        (at_site("Invited:ConsentMissing"), 13),
        (at_site("Invited:Downloading"), 101),
        (at_site("Invited:Queued"), 101),
        (at_site("Running:UploadFailing"), 15),
        (at_site("Running:Uploading"), 105),
        (at_site("Running"), NEVER),
        (at_site("Invited:SiteAway Reported"), NEVER),
        (Case("Invited"), NEVER),
    ],
)
def test_a_round_without_its_quorum_stops_counting_on_a_site_that_makes_no_progress(case, minute):
    def list_stalled(now):
        context, rnd, _ = case.build(now)
        return deadline.list_stalled(context, rnd)

    assert list_stalled((minute or MUCH_LATER) - MOMENT) == set()
    if minute is not NEVER:
        assert list_stalled(minute) == {"north"}
        assert at(minute) in case.list_wake_ups(6)


SLOW = "not reported within quorum.deadline (10m)"
NOT_RUNNING = "not running within quorum.deadline (10m)"
UNSTARTED = f"{NOT_RUNNING} after the quorum had reported"
RAISE = ": 40%; raise spec.quorum.deadline"


@pytest.mark.parametrize(
    ("case", "failure", "message"),
    [
        (Case("Running"), "Counted", SLOW),
        (Case("Running:NodeLost"), "Free", f"{SLOW}: NodeLost: 40%; 2 MB/s"),
        (Case("Running", Role.ALONE), "Counted", f"{SLOW} for each round and the evaluation"),
        (Case("Running", Role.OPEN), "Counted", "not opened within 0:10:00"),
        (Case("Invited Reported"), "Free", UNSTARTED),
        (Case("Invited", Role.EVALUATE), "Free", NOT_RUNNING),
        (Case("Invited", Role.ALONE), "Free", NOT_RUNNING),
        (
            Case("Retrying Reported", task={"failure": "Counted", "not_before": at(14)}),
            "Counted",
            UNSTARTED.replace("running", "running again"),
        ),
        (
            at_site("Invited:SiteAway", task=AWAY_SINCE_4, quorum=FAIL),
            "Free",
            "absent for 10 times quorum.deadline (10m): SiteAway: 40%; 2 MB/s",
        ),
        (
            at_site("Invited", Role.EVALUATE, quorum=ALL_THREE),
            "Free",
            "not reported within 10 times quorum.deadline (10m)",
        ),
        (
            at_site("Running:Uploading Reported"),
            "Counted",
            f"{SLOW}{RAISE}, or set spec.compression",
        ),
        (
            at_site("Running:Uploading Reported", spec={"compression": {"download": "Int8"}}),
            "Counted",
            SLOW + RAISE,
        ),
        (at_site("Running:Uploading", quorum=FAIL, spec=TWO_HOLDERS), "Counted", SLOW + RAISE),
    ],
)
def test_a_late_task_names_its_limit_and_is_blamed_only_if_it_was_slow(case, failure, message):
    task = case.enforce(MUCH_LATER)
    reason = "SiteAway" if "SiteAway" in message else "Late"
    assert (task.reason, task.failure, task.message) == (reason, failure, message)
    assert task.not_before is None


@pytest.mark.parametrize(
    ("case", "now", "reason"),
    [
        (at_site("Running:Uploading"), 15 - MOMENT, "Uploading"),
        (at_site("Running:Uploading"), 15, "UploadOverdue"),
        (at_site("Running:Uploading", Role.EVALUATE, quorum=ALL_THREE), 15, "UploadOverdue"),
        (at_site("Running:SiteAway"), 15, "SiteAway"),
    ],
)
def test_an_upload_with_an_extension_shows_that_it_is_overdue(case, now, reason):
    task = case.enforce(now)
    assert task.reason == reason
    assert ("the deadline has passed" in task.message) == (reason == "UploadOverdue")


@pytest.mark.parametrize("role", FIELDS)
def test_a_suspension_resets_every_clock(role):
    _, rnd, _ = Case("Invited Reported", role).build(6)
    context, suspended, _ = Case("Invited Reported", role, spec={"suspend": True}).build(6)
    assert rnd.status != suspended.status
    assert deadline.enforce(context, rnd) == deadline.stop_clocks(rnd.status) == suspended.status


@pytest.mark.parametrize(
    ("earlier_reason", "case", "now", "is_renewed"),
    [
        ("SiteAway", at_site("Running Reported"), 15 - MOMENT, False),
        ("SiteAway", at_site("Running Reported"), 15, True),
        ("SiteAway", at_site("Running Reported"), 101 - MOMENT, True),
        ("SiteAway", at_site("Running Reported"), 101, False),  # ten deadlines in all
        ("SiteAway", at_site("Running:Uploading Reported"), 20, True),
        ("SiteAway", at_site("Invited Reported"), 20, False),
        ("SiteAway", at_site("Running", quorum=NO_DEADLINE), 20, False),
        ("SiteAway", at_site("Running Reported", Role.EVALUATE), 20, True),
        ("", at_site("Running:Uploading Reported"), 20, True),
        ("", at_site("Running"), 20, False),
        ("", Case("Running"), 20, False),
        ("Downloading", at_site("Running", Role.EVALUATE), 20, True),
        ("Downloading", at_site("Running:Downloading", Role.EVALUATE), 20, False),
        ("Downloading", at_site("Running"), 20, False),
        # A round that would only invite the site again sets no limit.
        ("SiteAway", at_site("Running"), 500, True),
        ("SiteAway", at_site("Running", quorum=FAIL), 500, False),
        ("UploadOverdue", at_site("Running"), 500, True),
        ("UploadOverdue", at_site("Running:Uploading"), 20, False),
    ],
)
def test_an_overdue_site_that_is_back_gets_a_new_deadline(earlier_reason, case, now, is_renewed):
    context, rnd, task = case.build(now)
    before = task.replace(reason=earlier_reason)
    after = deadline.account_for_outage(context, rnd, case.role, before, task)
    assert after == (task.replace(turn_at=at(now)) if is_renewed else task)


@pytest.mark.parametrize(
    ("state", "heard", "now", "reason"),
    [
        ("Running", None, 18 - MOMENT, ""),
        ("Running", None, 18, "SiteAway"),
        ("Running", 15 - MOMENT, 18, "SiteAway"),
        ("Running", 15, 18, ""),
        ("Running:Uploading", None, 18, "Uploading"),
    ],
)
def test_a_site_is_away_if_unheard_for_three_minutes_after_its_deadline(state, heard, now, reason):
    context, rnd, task = at_site(state, job={"heard_at": at(heard)}).build(now)
    assert deadline.account_for_outage(context, rnd, Role.TRAIN, task, task).reason == reason


@pytest.mark.parametrize(
    ("state", "heard", "restart", "limit", "minute"),
    [
        ("Running", 15, 30, 10, 15),  # it is known to have been too slow
        ("Running", 14, 30, 10, 31.5),
        ("Running", 14, 16, 10, 18),  # three minutes for a confirmation are more
        ("Invited", None, None, 10, 15),
        ("Running:SiteAway", None, 14, 10, 15.5),
        ("Running:Uploading", None, 13.5, 10, 15),  # it has had its 90 s
        ("Running:Uploading", None, 14, 10, 24),
        ("Running:Uploading", None, 30, 1, 31.5),
    ],
)
def test_after_a_restart_a_site_due_at_15_gets_time_to_reconnect_or_upload(
    state, heard, restart, limit, minute
):
    case = at_site(state, job={"heard_at": at(heard)}, context={"watching_since": at(restart)})
    context, _, _ = case.build(30)
    (job,) = context.workloads.values()
    assert outages.postpone(context, job, at(15), timedelta(minutes=limit)) == at(minute)


@pytest.mark.parametrize(("restart", "minute"), [(1, 2), (1.25, 2.75)])
def test_only_a_job_from_before_the_restart_gets_time_to_reconnect(restart, minute):
    context, _, _ = at_site("Invited", context={"watching_since": at(restart)}).build(2)
    (job,) = context.workloads.values()
    assert outages.postpone(context, job, at(2), timedelta(minutes=1)) == at(minute)


def evaluating(states, minimum=3, **changes):
    return at_site(states, Role.EVALUATE, quorum={"minimum": minimum}, **changes)


@pytest.mark.parametrize(
    ("case", "awaited"),
    [
        (evaluating("Invited"), {"north"}),
        (evaluating("Invited:Downloading"), {"north"}),
        (evaluating("Running:UploadOverdue"), {"north"}),
        (evaluating("Retrying:Disrupted", job=None), {"north"}),
        (evaluating("Retrying:ExchangeFull"), set()),
        (evaluating("Running Running:SiteAway"), set()),  # north's script is too slow
        (evaluating("Invited:ConsentMissing"), set()),
        (evaluating("Invited:SiteAway", task={"failures": 1}), set()),
        (evaluating("Invited", job={"at_site": False}), set()),
        (Case("Invited", Role.EVALUATE, quorum=ALL_THREE, job=None), set()),
        (evaluating("Invited:SiteAway Running", 2), set()),
        (evaluating("Invited:SiteAway Running:SiteAway", 2), {"north", "south"}),
        (evaluating("Invited:SiteAway Running:SiteAway", 2, others={"failures": 1}), set()),
        (evaluating("Invited:SiteAway", spec={"rounds": 2}), set()),
    ],
)
def test_an_overdue_evaluator_is_awaited_if_it_is_absent_and_a_quorum_needs_it(case, awaited):
    context, rnd, task = case.build(20)
    assert absence.list_awaited_evaluators(context, rnd, [task], None) == awaited


@pytest.mark.parametrize(
    ("rounds", "phase", "states", "awaited"),
    [
        (3, "Preparing", "", {"north", "south"}),
        (3, "Training", "Invited Invited Reported", {"north", "south"}),
        (3, "Training", "Reported Invited Running", set()),
        (3, "Aggregating", "Reported Late Reported", set()),
        (4, "Aggregating", "Reported Late Reported", {"north", "south"}),
        (4, "Training", "Invited Dropped:BudgetSpent Running", {"north"}),
        (4, "Training", "Invited Dropped:BudgetSpent Dropped:BudgetSpent", set()),
    ],
)
def test_absent_evaluators_are_awaited_only_if_round_3_or_4_can_use_them(
    rounds, phase, states, awaited
):
    case = evaluating("Invited:SiteAway Invited:SiteAway", 2, spec={**PRIVATE, "rounds": rounds})
    context, rnd, task = case.build(20)
    following = a_round(3, phase=phase, participants=build_tasks(states))
    assert absence.list_awaited_evaluators(context, rnd, [task], following) == awaited
