"""Tests that fedtrain's rules and the API server accept the same trainings; `python -m
tests.support.api.validation_parity` compares thousands of trainings.
"""

import pytest

from fedoperator.api.validation import validate
from tests.support.api import validation_parity


@pytest.mark.apiserver
@pytest.mark.parametrize("count", [500, pytest.param(1500, marks=pytest.mark.release)])
async def test_rules_and_api_server_agree_on_generated_trainings(transport, count) -> None:
    tallies = await validation_parity.compared(transport, f"judged-{count}", count, "test")
    for tally in tallies.values():
        assert tally.differences == [], str(tally)
        assert min(tally.accepted, tally.refused) > tally.count // 5, str(tally)


async def test_a_difference_is_reported_with_its_seed_and_reduced(a_training) -> None:
    async def says_no(document):
        wrong = validate.check_training(None, document)
        return "no" if wrong or "retries" in document["spec"] else None

    tally = validation_parity.Tally()
    document = a_training(retries=1, seed=4, history=9)
    await validation_parity.judge(validation_parity.Case("seven", document, says_no), tally)
    (told,) = tally.differences
    assert told.startswith("seed seven: ")
    assert '"retries": 1' in told
    assert "history" not in told
