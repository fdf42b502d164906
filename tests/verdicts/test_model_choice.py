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
        (score(alone=0.73, together=0.23, adapted=0.84), "0.84 against 0.23 shared."),
        (score(alone=0.99, together=0.23, adapted=0.84), "training alone scored 0.99."),
        (score("loss", together=3, adapted=2), "2 against 3 shared (significance not tested)."),
        (score("loss", together=2, adapted=3), ""),
        (score(together=0.82, adapted=0.84), "(which may be chance)."),
        (score(together=0.84, adapted=0.84), ""),
        (score(initial=0.85, together=0.82, adapted=0.84), ""),
        (score(initial=0.9, together=0.23, adapted=0.84), ""),
        (score(initial=0.1, adapted=0.84), ""),
        (score(together=0.23), ""),
    ],
)
def test_it_must_beat_the_shared_model_and_not_trail_the_initial_one(own, ending):
    advice = model_choice.advise("south", own, None)
    assert bool(advice) == bool(ending)
    assert advice.endswith(ending)


def test_many_participants_are_counted():
    rows = dict.fromkeys("abcdefg", score(together=0.23, adapted=0.84))
    assert "2 more participants" in model_choice.list_advice(rows, None)[5]


def test_a_participant_whose_fine_tuning_did_harm_is_told():
    rows = {"north": score(together=0.8), "south": score(together=0.81, adapted=0.75)}
    (line,) = model_choice.list_advice(rows, None)
    assert "south" in line
    assert "north" not in line
