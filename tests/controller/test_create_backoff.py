"""If the API server refuses to create a workload, the operator tries again after longer and longer
waits.
"""

from datetime import UTC, datetime, timedelta

from fedoperator.controller.create_backoff import CreateBackoff
from fedoperator.rounds.observed import Problem

NOW = datetime(2026, 1, 1, tzinfo=UTC)
QUOTA = Problem(reason="Refused", message="exceeded quota")


def test_waits_double_up_to_a_minute():
    troubles, waits = CreateBackoff(), []
    for _ in range(8):
        troubles.record_failure("job", QUOTA, NOW)
        asked = troubles.next_retry_at()
        assert asked is not None
        waits.append((asked - NOW).total_seconds())
    assert waits == [2, 4, 8, 16, 32, 60, 60, 60]


def test_only_the_workload_with_a_problem_waits():
    troubles = CreateBackoff()
    troubles.record_failure("job", QUOTA, NOW)
    assert not troubles.is_due("job", NOW + timedelta(seconds=1))
    assert troubles.is_due("job", NOW + timedelta(seconds=2))
    assert troubles.is_due("other", NOW)


def test_only_a_different_problem_counts_as_a_change():
    troubles = CreateBackoff()
    assert troubles.record_failure("job", QUOTA, NOW)
    assert not troubles.record_failure("job", QUOTA, NOW)
    assert troubles.record_failure("job", Problem(reason="NameTaken", message="taken"), NOW)


def test_problems_of_created_or_unwanted_workloads_are_forgotten():
    troubles = CreateBackoff()
    for name in ("made", "dropped", "kept"):
        troubles.record_failure(name, QUOTA, NOW)
    troubles.record_success("made")
    troubles.retain(["kept", "another"])
    assert set(troubles.problems()) == {"kept"}
