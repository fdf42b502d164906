"""Runs a few generated trainings to their end.

`python -m tests.support.api.random_runs` runs hundreds.
"""

import pytest

from tests.support.api import random_runs


def test_an_accepted_training_ends_or_says_what_it_waits_for() -> None:
    said = {"status": {"phase": "Blocked", "reason": "ClaimMissing", "message": "make it"}}
    assert random_runs.outcome(said) == "Blocked: ClaimMissing"
    assert random_runs.outcome({"status": {"phase": "Blocked", "reason": "ClaimMissing"}}) is None
    assert random_runs.outcome({"status": {"phase": "Training"}}) is None
    assert random_runs.outcome({}) is None
    queued = {"phase": "Training", "reason": "Queued", "message": "waits"}
    assert random_runs.outcome({"status": queued}) == "Training: Queued"
    late = {"quorum": {"deadline": "1m"}}
    assert random_runs.outcome({"spec": late, "status": queued}) is None, "the deadline comes"


@pytest.mark.apiserver
@pytest.mark.release
def test_some_generated_trainings_end_without_disturbing_others() -> None:
    ends = random_runs.run(2, "ci")
    assert ends.total() == 2
    assert ends["Succeeded"] >= 1
