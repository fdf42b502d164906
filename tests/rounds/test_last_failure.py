"""The formats that released versions store as a sentence read back as they were written."""

import pytest

from fedoperator.rounds import last_failure
from fedoperator.rounds.last_failure import LastFailure
from fedtrain.contract import NO_PRIVACY, describe_budget, parse_budget


@pytest.mark.parametrize("participant", ["", "north"])
@pytest.mark.parametrize(("reason", "message"), [("NoSubmit", "a: b"), ("", "it has not started")])
def test_a_failure_keeps_its_participant_reason_and_message(participant, reason, message):
    failure = LastFailure(participant=participant, reason=reason, message=message)
    assert last_failure.parse(failure.to_text(), ["north"]) == failure


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize(("epsilon", "delta"), [(3, 1e-5), (0.123456789, 0.001), (1e20, 2.5e-9)])
def test_a_statement_about_privacy_keeps_its_budget(epsilon, delta, is_shared):
    said = describe_budget({"epsilon": epsilon, "delta": delta}, shares_noise=is_shared)
    assert parse_budget(said) == (epsilon, delta, is_shared)
    assert parse_budget(NO_PRIVACY) is None
