"""The aggregator's processes (shards) exchange reports as JSON without rounding any value, and
merge several reports into one.
"""

import json

import numpy as np
import pytest

from fedtrain.aggregation.shard_report import Claim, PassReport, Rejection, merge_reports

ONE = PassReport(
    complete=False,
    refusals=(Rejection(candidate=3, reason="NotFinite", sentence="tensor 'w'", at=(4, 1024)),),
    claims=(Claim(candidate=0, samples=7, digest="sha256:0", size=9),),
    hashes={"0": {"w": "ab" * 32}},
    squares={"w": (0.1 + 0.2, 1e-300)},
    largest={"w": (1.0, 2.0)},
    alignment={"w": (0.1, 0.2, 0.3)},
    products={"w": np.array([[1 / 3, 5e-324], [-0.0, 1e308]])},
    written={"model": 12},
)


def test_a_report_survives_json_to_the_last_bit() -> None:
    again = PassReport.from_json(ONE.to_json())
    assert again.to_json() == ONE.to_json()
    assert again.squares == ONE.squares
    assert again.alignment == ONE.alignment
    assert again.products["w"].tobytes() == ONE.products["w"].tobytes()
    assert (again.refusals, again.claims) == (ONE.refusals, ONE.claims)


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"refusals": 1}', ONE.to_json()[:-1]])
def test_an_invalid_report_is_an_error_in_one_message(text: str) -> None:
    with pytest.raises(ValueError, match="not a report"):
        PassReport.from_json(text)


def test_a_report_is_plain_json() -> None:
    assert json.loads(ONE.to_json())["written"] == {"model": 12}


def test_the_refusal_that_comes_first_in_the_schema_counts() -> None:
    early, late = (
        PassReport(refusals=(Rejection(candidate=1, reason=reason, sentence="", at=at),))
        for reason, at in (("TooLarge", (2, 0)), ("NotFinite", (5, 0)))
    )
    for order in ((early, late), (late, early)):
        (refusal,) = merge_reports(order).refusals
        assert refusal.reason == "TooLarge"


def test_a_receipt_that_shards_read_differently_is_refused() -> None:
    reports = [
        PassReport(claims=(Claim(candidate=0, samples=n, digest="d", size=1),)) for n in (1, 10**9)
    ]
    whole = merge_reports(reports)
    assert whole.claims == ()
    assert [refusal.reason for refusal in whole.refusals] == ["ReceiptMismatch"]


def test_a_merged_report_has_the_tensors_of_all_reports() -> None:
    parts = [
        PassReport(
            hashes={"0": {name: name * 64}},
            squares={name: (1.0,)},
            written={"model": 5},
            complete=name == "a",
        )
        for name in "ab"
    ]
    whole = merge_reports(parts)
    assert whole.hashes == {"0": {"a": "a" * 64, "b": "b" * 64}}
    assert whole.squares == {"a": (1.0,), "b": (1.0,)}
    assert (whole.written, whole.complete) == ({"model": 10}, False)
