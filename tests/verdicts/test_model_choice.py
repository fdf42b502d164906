"""A participant is told to take its fine-tuned model only if that serves it better."""

import pytest

from fedoperator.verdicts import model_choice
from fedoperator.verdicts.fine_tuned import OwnScores


def score(metric="accuracy", **models):
    scores = {model: {metric: value} for model, value in models.items()}
    return OwnScores(**scores, records=dict.fromkeys(models.keys() - {"adapted"}, 100))


@pytest.mark.parametrize(
    ("own", "ending"),
    [
        (score(alone=0.73, together=0.23, adapted=0.84), "0.84 fine-tuned against 0.23 shared."),
        (score(alone=0.99, together=0.23, adapted=0.84), "training alone scored 0.99."),
        (score("loss", together=3, adapted=2), "3 shared (significance not tested)."),
        (score("loss", together=2, adapted=3), ""),
        (score(together=0.82, adapted=0.84), "tell: accuracy 0.84 fine-tuned against 0.82 shared."),
        (score(together=0.84, adapted=0.84), ""),
        (score(initial=0.85, together=0.82, adapted=0.84), ""),
        (score(initial=0.9, together=0.23, adapted=0.84), ""),
        (score(initial=0.1, adapted=0.84), ""),
        (score(together=0.23), ""),
    ],
)
def test_it_must_beat_the_shared_model_and_not_trail_the_initial_one(own, ending):
    advice = model_choice.describe_lead("south", own, None)
    assert bool(advice) == bool(ending)
    assert advice.endswith(ending)


def test_a_lead_that_may_be_chance_is_no_reason_to_take_it():
    advice = model_choice.advise("large", score(together=0.96, adapted=0.98), None)
    assert "too close to tell" in advice
    assert "should take" not in advice
    assert "may have forgotten" in advice


def test_many_participants_are_counted():
    rows = dict.fromkeys("abcdef", score(together=0.82, adapted=0.84))
    rows["g"] = score(together=0.23, adapted=0.84)
    advice = model_choice.list_advice(rows, None)
    assert "g should take" in advice[0]
    assert "2 more participants" in advice[5]


def test_a_participant_whose_fine_tuning_did_harm_is_told():
    rows = {"north": score(together=0.8), "south": score(together=0.81, adapted=0.75)}
    (line,) = model_choice.list_advice(rows, None)
    assert "south" in line
    assert "north" not in line


def test_an_untested_metric_stands_beside_a_tested_lead_and_does_not_overrule_it():
    own = score(together=0.23, adapted=0.84)
    own.together["macro_f1"], own.adapted["macro_f1"] = 0.5, 0.4
    advice = model_choice.describe_lead("south", own, None)
    assert "should take" in advice
    assert "macro_f1 0.4 against 0.5" in advice
