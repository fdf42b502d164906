"""An evaluation names its scores that are NaN or infinite, also those that come from counts."""

import math

import pytest

from fedtrain.contract import TextCounts
from fedtrain.participant.submit_checks import list_not_finite


def test_only_numbers_with_valid_names_are_named():
    metrics = {"a": math.nan, "b": -math.inf, "c": 1, "d": "text", "e": None, "": math.nan}
    assert list_not_finite(metrics) == ["a", "b"]


@pytest.mark.parametrize(
    ("loss", "names"), [(1.0, []), (1e4, ["perplexity"]), (None, ["loss", "perplexity"])]
)
def test_the_counts_of_generated_answers_do_not_hide_a_loss_that_has_diverged(loss, names):
    ngrams = dict.fromkeys(("predicted", "expected", "matching"), (0,) * 6)
    counts = TextCounts(records=1, correct=0, tokens=1, loss=loss, rouge=(0, 0, 0), **ngrams)
    assert list_not_finite({"counts": counts}) == names
