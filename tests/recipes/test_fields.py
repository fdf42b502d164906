"""An answer that should be a JSON object is scored field by field."""

import json

import pytest

from fedtrain.recipes.sft.fields import count_fields, score_fields, summarize_fields
from fedtrain.recipes.sft.selection import select_answers
from fedtrain.recipes.training.leads import Outcomes, Part
from fedtrain.recipes.training.scorer import Totals


def count(*pairs: tuple[object, object]) -> Totals:
    totals = Totals({"answers": len(pairs)})
    for pair in pairs:
        count_fields(totals, *(one if isinstance(one, str) else json.dumps(one) for one in pair))
    return totals


@pytest.mark.parametrize(
    ("answer", "expected", "valid", "f1"),
    [
        ('{"b":2.0,\n"a":"x"}', {"a": "x", "b": 2}, 1, 1),
        ({"a": "A-"}, {"a": "A+"}, 1, 0),
        ({"a": 1}, {"a": True}, 1, 0),
        ({"a": False, "b": 0}, {"a": False, "b": 0}, 1, 1),
        ({"a": None, "b": "", "c": [], "d": 2}, {"a": None, "b": "", "c": [], "d": 1}, 1, 0),
        ({"a": [{"x": None}, [[""]]], "d": 2}, {"a": [{"x": None}, [[""]]], "d": 1}, 1, 0),
        ({"a": [{"n": "x", "d": None, "e": {"f": [None]}}]}, {"a": [{"n": "x"}]}, 1, 1),
        ({"a": [{"n": "x", "d": 0}]}, {"a": [{"n": "x"}]}, 1, 0),
        ({"a": 1, "invented": 2}, {"a": 1}, 1, 2 / 3),
        ({"a": [2, 1, 1]}, {"a": [1, 2]}, 1, 4 / 5),
        ({"a": {"b": 1, "c": 2}}, {"a": {"b": 1, "c": 3}}, 1, 1 / 2),
        ('{"a": 1', {"a": 1}, 0, 0),
        ('{"a": NaN}', {"a": 1}, 0, 0),
        ('{"a": 1e999}', {"a": 1}, 1, 0),
        ([{"a": 1}], {"a": 1}, 0, 0),
        pytest.param('{"a":' * 5000 + "1" + "}" * 5000, {"a": 1}, 0, 0, id="deep"),
    ],
)
def test_values_are_compared_as_json(answer, expected, valid, f1):
    metrics = summarize_fields(count((answer, expected)))
    assert (metrics["valid_json"], metrics["field_f1"]) == (valid, pytest.approx(f1))


def test_a_field_that_is_never_found_is_the_worst_although_its_nulls_are_right():
    expected = [{"date": n, "disease": "gout" if n else None, "unused": None} for n in range(2)]
    totals = count(*((one | {"disease": None}, one) for one in expected))
    assert score_fields(totals) == {"date": 1, "disease": 0}
    assert summarize_fields(totals) == {"valid_json": 1, "field_f1": 0.8, "worst_field_f1": 0}


def test_one_other_answer_leaves_the_verdict_to_rouge():
    assert summarize_fields(count(({"a": 1}, {"a": 1}), ("no", "no"))) == {}
    text = {"loss": Part(3, 2), "rougeL": Part(1, 1)}
    fields = text | {"field_f1": Part(2, 2)}
    assert Outcomes.from_records([], [fields, text]).score == "rougeL"
    assert Outcomes.from_records([], [fields, {}]) == Outcomes([], "field_f1", [(2, 2), (0, 0)])


def test_a_sample_of_recurring_answers_has_both_and_notices_a_missing_record():
    answers = ["yes"] * 100 + ["no"] * 100
    chosen, digest = select_answers(answers, 20)
    assert 5 <= sum(at < 100 for at in chosen) <= 15
    assert select_answers([f" {one}\n" for one in answers], 20) == (chosen, digest)
    assert select_answers(answers[1:], 20)[1] != digest
