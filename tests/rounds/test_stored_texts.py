"""The formats that released versions store as a sentence read back as they were written."""

import pytest

from fedoperator.api import status_text
from fedoperator.api.site import SiteTraining
from fedoperator.api.status import TrainingStatus
from fedoperator.api.status_text import Success
from fedoperator.api.task_status import TaskStatus
from fedoperator.protocol import site_status_text
from fedoperator.rounds.attempts import last_failure
from fedoperator.rounds.attempts.last_failure import LastFailure
from fedtrain.contract import NO_PRIVACY, describe_budget, parse_budget


@pytest.mark.parametrize("participant", ["", "north"])
@pytest.mark.parametrize(("reason", "message"), [("NoSubmit", "a: b"), ("", "it has not started")])
def test_a_failure_keeps_its_participant_reason_and_message(participant, reason, message):
    failure = LastFailure(participant=participant, reason=reason, message=message)
    assert last_failure.read(TaskStatus(last_failure=failure.to_text()), ["north"]) == failure


@pytest.mark.parametrize("absent", ["", "without north, and without west (never invited)"])
@pytest.mark.parametrize("remark", ["", "; 1 update was lost"])
@pytest.mark.parametrize("rounds", [1, 2])
def test_a_success_keeps_who_is_absent_and_whether_there_is_more_to_say(absent, remark, rounds):
    success = Success(absent=absent, details=status_text.describe_published(rounds) + remark)
    read = status_text.read_success(TrainingStatus(message=success.to_text()))
    assert (read, read.has_remarks) == (success, bool(remark))


@pytest.mark.parametrize(
    ("states", "is_waiting"),
    [(["ConsentMissing"], True), (["running"], False), (["ConsentMissing", "running"], False)],
)
def test_a_site_awaits_consent_only_if_it_does_nothing_else(states, is_waiting):
    activity = site_status_text.format_activity(("train", 1, state) for state in states)
    training = SiteTraining(name="digits", uid="uid-1", activity=activity)
    assert site_status_text.is_awaiting_consent(training) == is_waiting


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize(("epsilon", "delta"), [(3, 1e-5), (0.123456789, 0.001), (1e20, 2.5e-9)])
def test_a_statement_about_privacy_keeps_its_budget(epsilon, delta, is_shared):
    said = describe_budget({"epsilon": epsilon, "delta": delta}, shares_noise=is_shared)
    assert parse_budget(said) == (epsilon, delta, is_shared)
    assert parse_budget(NO_PRIVACY) is None


@pytest.mark.parametrize("best_round", [None, 12])
@pytest.mark.parametrize("caveats", [[], ["not evaluated by a (Late), b", "trained without c"]])
def test_the_caveats_of_a_result_are_read_as_written(best_round, caveats):
    clause = status_text.describe_result(best_round, caveats)
    details = f"20 rounds published; 1 update was lost; {clause}; the baseline Alone is missing"
    assert Success(details=details).caveats == caveats
