"""A training keeps its invariants if the operator dies between two writes or sees old lists.

A state machine simulates a hostile cluster. The operator dies after any of its writes or lists old
Jobs, clocks jump, pods succeed, fail or get lost, and users edit the spec.
"""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
)

from fedoperator.rounds.observed import Failure
from fedoperator.rounds.participants import quarantine
from fedoperator.rounds.privacy import privacy_budget
from fedtrain.contract import BUDGET_SPENT, Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, with_a_budget

pytestmark = pytest.mark.thorough

NAMES = ("north", "south", "east", "west")


class HostileCluster(RuleBasedStateMachine):
    """Events that may happen to a training, in any order."""

    cluster: SimulatedCluster
    make = staticmethod(a_cluster)

    @initialize(
        participants=st.integers(2, 4),
        rounds=st.integers(1, 5),
        retries=st.integers(0, 2),
        evaluation=st.sampled_from([None, {"by": "Participants"}, {"by": "north", "every": 2}]),
        deadline=st.sampled_from([None, "10m"]),
        fraction=st.sampled_from([0.5, 1.0]),
        history=st.sampled_from([2, 1000]),
        stop=st.sampled_from(
            [None, {"metric": "accuracy", "patience": 1}, {"metric": "accuracy", "target": 0.3}]
        ),
        fine_tune=st.booleans(),
        best=st.integers(0, 2),
        after=st.integers(0, 2),
        out=st.integers(1, 2),
        budget_attempts=st.sampled_from([None, None, 1, 3]),
    )
    def begin(
        self,
        participants,
        rounds,
        retries,
        evaluation,
        deadline,
        fraction,
        history,
        stop,
        fine_tune,
        best,
        after,
        out,
        budget_attempts,
    ):
        if budget_attempts is not None:
            fine_tune = False
            evaluation = evaluation and {"evaluator": {"name": "registry"}, "every": 2}
        quorum = {"minimum": 2} | ({"deadline": deadline} if deadline else {})
        changes = {"evaluation": evaluation} if evaluation else {}
        changes |= {"stop": stop} if stop and evaluation else {}
        changes |= {"personalization": {"fineTune": {}}} if fine_tune else {}
        changes |= {"keep": {"best": best, "metric": "accuracy"}} if evaluation else {}
        changes |= {"selection": {"fraction": fraction}, "history": history}
        changes |= {"quarantine": {"after": after, "rounds": out}}
        self.everybody = [{"name": name} for name in (*NAMES, "centre", "coast")]
        self.cluster = self.make(
            participants, rounds=rounds, retries=retries, quorum=quorum, **changes
        )
        if budget_attempts is not None:
            with_a_budget(self.cluster, budget_attempts)
            self.everybody = [{**p, "scratch": {"claimName": p["name"]}} for p in self.everybody]
        self.spent = set()
        self.snapshots = [()]
        self.models = {}
        self.highest_round = 0
        self.specs = {}
        self.losers = {}

    @rule(crash_after=st.one_of(st.none(), st.integers(0, 6)))
    def looks(self, crash_after):
        before = self.cluster.writes
        plan = self.cluster.reconcile(crash_after=crash_after)
        self.snapshots.append(tuple(self.cluster.jobs.values()))
        if crash_after is None and self.cluster.writes == before:
            assert plan.wake_at is None or plan.wake_at > self.cluster.now, "it would spin"

    @rule(age=st.integers(1, 4), crash_after=st.one_of(st.none(), st.integers(0, 6)))
    def looks_with_an_old_list_of_children(self, age, crash_after):
        seen = self.snapshots[max(0, len(self.snapshots) - age)]
        self.cluster.reconcile(crash_after=crash_after, stale_jobs=seen)

    @rule(data=st.data())
    def a_child_becomes_ready(self, data):
        if live := self.cluster.active_tasks():
            self.cluster.mark_ready(data.draw(st.sampled_from(live)))

    @rule(data=st.data(), silent=st.booleans())
    def a_child_succeeds(self, data, silent):
        if live := self.cluster.active_tasks():
            self.cluster.succeed(data.draw(st.sampled_from(live)), silent=silent)

    @rule(data=st.data(), failure=st.sampled_from([Failure.FREE, Failure.COUNTED, Failure.DATA]))
    def a_child_fails(self, data, failure):
        if live := self.cluster.active_tasks():
            self.cluster.fail(data.draw(st.sampled_from(live)), failure, "Broken")

    @rule(data=st.data())
    def a_script_breaks_the_contract_at_the_first_participant(self, data):
        first = self.cluster.training.spec.participants[0].name
        for identity in self.cluster.active_tasks(Role.TRAIN):
            if identity.participant == first:
                self.cluster.fail(identity, Failure.CONTRACT, "NoSubmit")

    @rule(data=st.data())
    def a_user_changes_who_takes_part(self, data):
        names = st.lists(st.sampled_from(range(6)), min_size=2, max_size=5, unique=True)
        chosen = [self.everybody[i] for i in data.draw(names)]
        # Keep the participant that evaluates: the schema refuses a spec without it.
        if self.everybody[0] not in chosen:
            chosen.append(self.everybody[0])
        self.cluster.edit_spec(participants=chosen)

    @rule(data=st.data())
    def an_update_is_rejected(self, data):
        for identity in self.cluster.active_tasks(Role.AGGREGATE):
            candidates = self.cluster.round(identity.round).status.candidates
            bad = data.draw(st.integers(0, len(candidates) - 1))
            verdicts = "".join("a" if i == bad else "." for i in range(len(candidates)))
            told = {"verdicts": verdicts, "reasons": {"a": "NotFinite"}}
            if len(candidates) - 1 < self.cluster.training.spec.quorum.minimum:
                self.cluster.fail(identity, Failure.VERDICTS, "TooFewAccepted", **told)
            else:
                self.cluster.succeed(identity, **told)

    @rule(data=st.data())
    def a_job_is_deleted_by_hand(self, data):
        if left := sorted((i for i, j in self.cluster.jobs.items() if not j.finished), key=str):
            del self.cluster.jobs[data.draw(st.sampled_from(left))]

    @rule(seconds=st.sampled_from([1, 30, 700]))
    def time_passes(self, seconds):
        self.cluster.advance_time(seconds=seconds)

    @rule(hours=st.sampled_from([-5, -1, 1, 5]))
    def another_leader_has_another_clock(self, hours):
        self.cluster.advance_time(hours=hours)

    @rule(suspend=st.booleans())
    def a_user_suspends_or_resumes(self, suspend):
        if self.cluster.training.spec.suspend is not suspend:
            self.cluster.edit_spec(suspend=suspend)

    @rule(after=st.integers(0, 2))
    def a_user_changes_the_quarantine(self, after):
        if self.cluster.training.spec.quarantine.after != after:
            self.cluster.edit_spec(quarantine={"after": after, "rounds": 1 + after})

    @rule(data=st.data())
    def a_round_ends_without_one(self, data):
        """One participant has broken data and all others succeed, so this participant loses rounds
        in a row.
        """
        if live := self.cluster.active_tasks(Role.TRAIN):
            self.cluster.fail(data.draw(st.sampled_from(live)), Failure.DATA, "NotFinite")
            for _ in range(3):
                self.cluster.succeed_all()

    @precondition(lambda self: self.cluster.training.spec.budget is not None)
    @rule(data=st.data())
    def a_child_fails_after_it_has_spent_budget(self, data):
        if live := self.cluster.active_tasks(Role.TRAIN):
            died = data.draw(st.sampled_from(live))
            self.cluster.ledger[died.participant] += died not in self.cluster.finished
            self.cluster.fail(died, Failure.COUNTED, "Broken")

    @precondition(lambda self: self.cluster.training.spec.budget is None)
    @rule(rounds=st.integers(1, 5))
    def a_user_changes_the_rounds(self, rounds):
        if self.cluster.training.spec.rounds != rounds:
            self.cluster.edit_spec(rounds=rounds)

    @invariant()
    def rounds_never_go_back(self):
        number = self.cluster.training.status.round
        assert number >= self.highest_round
        self.highest_round = number

    @invariant()
    def a_round_has_one_global_model(self):
        model = self.cluster.training.status.global_model
        if model is not None:
            assert self.models.setdefault(model.round, model) == model
            assert model.round >= max(self.models)

    @invariant()
    def no_attempt_is_counted_twice(self):
        for record in self.cluster.rounds.values():
            for p in record.status.participants:
                failed = [
                    i
                    for i, child in self.cluster.finished.items()
                    if (i.role, i.round, i.participant) == (Role.TRAIN, record.spec.round, p.name)
                    and child.failure is Failure.COUNTED
                    and i.attempt <= p.attempt
                ]
                assert p.failures <= len(failed)

    @invariant()
    def what_was_accepted_had_succeeded(self):
        for record in self.cluster.rounds.values():
            for p in record.status.participants:
                if p.state in ("Reported", "Accepted"):
                    done = [
                        i
                        for i, child in self.cluster.finished.items()
                        if i.role is Role.TRAIN
                        and (i.round, i.participant, i.attempt)
                        == (record.spec.round, p.name, p.attempt)
                        and child.failure is None
                    ]
                    assert done, (p, sorted(self.cluster.finished, key=str))

    @invariant()
    def who_lost_round_after_round_is_left_out_unless_it_was_needed(self):
        """Count a participant's lost rounds from the states of all past rounds, because the specs
        of FederatedRounds are under test.
        """
        for record in sorted(self.cluster.rounds.values(), key=lambda r: r.spec.round):
            number, spec = record.spec.round, self.cluster.training.spec
            if number not in self.specs:
                self.specs[number] = spec
                self.begins(record, spec)
            self.losers[number] = {p.name: p for p in record.status.participants}

    def begins(self, record, spec):
        number, policy = record.spec.round, spec.quarantine
        names = {p.name for p in spec.participants} - {*record.spec.spent}
        stories = {name: self.story(name, number) for name in names}
        blamed = set(record.spec.losing) | set(record.spec.quarantined)
        assert blamed <= {name for name, lost in stories.items() if lost}
        if policy.after == 0:
            assert not blamed
        for name, row in record.spec.losing.items():
            assert row == stories[name], (name, number)
        for name in record.spec.quarantined:
            assert record.spec.quarantined[name] <= number - 1 + policy.rounds
        out = {n for n in names if record.spec.quarantined.get(n, 0) >= number}
        needed = max(spec.quorum.minimum, spec.selection.minimum) - len(names - out)
        if number > 0:
            assert len(out & set(record.spec.invited)) == min(max(0, needed), len(out))

    def story(self, name, number):
        """Number of rounds that a participant has lost in a row before round `number`."""
        row = 0
        for earlier in range(1, number):
            p = self.losers.get(earlier, {}).get(name)
            spec = self.specs.get(earlier + 1, self.cluster.training.spec)
            if p is not None and p.state == "Accepted":
                row = 0
            elif p is not None and quarantine.is_at_fault(p):
                row += 1
            if spec.participant(name) is None or spec.quarantine.after == 0:
                row = 0
        return row

    @invariant()
    def who_has_no_budget_left_is_never_invited_again(self):
        for record in self.cluster.rounds.values():
            number, tasks = record.spec.round, record.status.participants
            self.spent |= {(number, p.name) for p in tasks if privacy_budget.is_spent(p)}
            assert all(privacy_budget.is_spent(p) for p in tasks if (number, p.name) in self.spent)
            assert not {*record.spec.spent} & {*record.spec.invited}
            assert not {*record.spec.spent} & {p.name for p in tasks}

    @invariant()
    def success_means_every_round_done(self):
        status = self.cluster.training.status
        if status.phase == "Succeeded":
            # The round for which too few participants had privacy budget is not published.
            final = status.round - (status.reason == BUDGET_SPENT)
            assert status.global_model.round == final
            assert final >= 1
            done = [r for r in self.cluster.rounds.values() if r.spec.round <= final]
            assert {r.status.phase for r in done} == {"Published"}
            last = self.cluster.round(final)
            if self.cluster.training.spec.evaluation:
                assert last.status.evaluation
                assert not any(e.is_open for e in last.status.evaluation)
            if self.cluster.training.spec.fine_tune:
                assert last.status.personalization
                assert not any(t.is_open for t in last.status.personalization)

    @invariant()
    def the_models_that_are_kept_are_the_best_there_were(self):
        status, keep = self.cluster.training.status, self.cluster.training.spec.keep
        assert len(status.kept) <= keep.best
        values = [best.value for best in status.kept]
        assert values == sorted(values, reverse=True)
        for best in status.kept:
            assert best.model == self.models[best.round]

    @invariant()
    def nobody_is_personalised_before_the_last_model_is_measured(self):
        for identity in self.cluster.active_tasks(Role.PERSONALIZE):
            record = self.cluster.round(identity.round)
            assert record.status.phase == "Published"
            assert not any(e.is_open for e in record.status.evaluation)

    def teardown(self):
        """Run the training to its end without further faults; every training must succeed."""
        if not hasattr(self, "cluster"):
            return
        if self.cluster.training.spec.suspend:
            self.cluster.edit_spec(suspend=False)
        status = self.cluster.run_to_end().training.status
        nothing = status.reason == BUDGET_SPENT and status.global_model.round == 0
        assert status.phase == ("Failed" if nothing else "Succeeded")


class HostileClusterOfThoseWhoStay(HostileCluster):
    """A hostile cluster with resident pods, whose hub may die or lose reports."""

    make = staticmethod(a_resident_cluster)

    @rule(data=st.data())
    def the_hub_forgets_what_somebody_told(self, data):
        # A hub loses the reports on its own tasks only when the hub dies.
        told = (i for i in self.cluster.reports if i.role in (Role.TRAIN, Role.EVALUATE))
        if reports := sorted(told, key=str):
            del self.cluster.reports[data.draw(st.sampled_from(reports))]

    @rule(failure=st.sampled_from([Failure.FREE, Failure.COUNTED]))
    def the_hub_dies(self, failure):
        if self.cluster.hub is not None:
            self.cluster._fail_job(self.cluster.hub, failure, None)

    @rule()
    def all_goes_well_for_a_while(self):
        self.cluster.succeed_all()


TestHostileCluster = HostileCluster.TestCase
TestHostileCluster.settings = settings(stateful_step_count=40)
TestHostileClusterOfThoseWhoStay = HostileClusterOfThoseWhoStay.TestCase
TestHostileClusterOfThoseWhoStay.settings = TestHostileCluster.settings


def test_deleting_before_the_status_is_written_would_count_an_attempt_twice():
    """If a Job were deleted before the status has its result, the result would be lost."""
    cluster = a_cluster(retries=2).in_round(1)
    cluster.fail(cluster.task("north"))
    evidence = cluster.jobs[cluster.finished and max(cluster.finished, key=lambda i: i.round)]
    cluster._delete(evidence)
    cluster.settle()
    assert cluster.participant("north").failures == 0
    assert cluster.task("north").attempt == 1


@pytest.mark.parametrize("writes", range(9))
def test_a_crash_as_the_last_round_begins_leaves_no_record_too_many(writes):
    """After the last round, the operator creates no further FederatedRound."""
    cluster = a_cluster(rounds=3, history=2).in_round(2).succeed_all(Role.TRAIN)
    for identity in cluster.active_tasks(Role.AGGREGATE):
        cluster.mark_ready(identity)
        cluster.succeed(identity)
    cluster.reconcile(crash_after=writes)
    cluster.run_to_end().reconcile()
    assert sorted(record.spec.round for record in cluster.rounds.values()) == [2, 3]
