"""With a recipe, `personalization.fineTune.parameters` are some of the recipe's own settings."""

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import validate
from tests.support.api.mistakes.recipes import with_classifier, with_recipe

DATA = {"files": ["train.*"], "holdOut": 0.1}
FIELD = "spec.personalization.fineTune.parameters"


def tuned(a_training, parameters, build=with_recipe, **recipe):
    personalization = {"fineTune": {"parameters": parameters}}
    spec = build(data=DATA, **recipe) | {"weight": {"by": "Tokens"}, "quorum": {"deadline": "1h"}}
    return a_training(**spec, personalization=personalization)


@pytest.mark.parametrize("build", [with_recipe, with_classifier])
@pytest.mark.parametrize("recipe", [{}, {"steps": 9}, {"epochs": 3}, {"duration": "5m"}])
@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ({"steps": 4.0}, {"steps": 4}),
        ({"epochs": 2}, {"epochs": 2}),
        ({"duration": "2m"}, {"seconds": 120}),
    ],
)
def test_one_length_replaces_any_other(a_training, build, recipe, given, sent):
    document = tuned(a_training, {**given, "learningRate": 0.5}, build, **recipe)
    assert validate.check_training(None, document) == []
    spec = TrainingSpec.model_validate(document["spec"])
    lengths = ("steps", "epochs", "seconds")
    kept = {name: value for name, value in spec.script_parameters.items() if name not in lengths}
    assert spec.fine_tune_parameters == kept | sent | {"learningRate": 0.5}


@pytest.mark.parametrize(
    ("given", "field", "said"),
    [
        ({"loraAlpha": 4}, ".loraAlpha", "cannot differ from the training"),
        ({"maxLength": 64}, ".maxLength", "cannot differ from the training"),
        ({"labels": ["a"]}, ".labels", "cannot differ from the training"),
        ({"lr": 0.1}, ".lr", "learningRate"),
        ({"steps": 0}, ".steps", "use 1 or more"),
        ({"learningRate": "1e-3"}, ".learningRate", "is not a number"),
        ({"batchSize": True}, ".batchSize", "is not a"),
        ({"schedule": "cosine"}, ".schedule", "Cosine"),
        ({"steps": 2, "epochs": 1}, "", "mutually exclusive"),
        ({"steps": 2, "duration": "1m"}, ".duration", "replaces steps and epochs"),
        ({"duration": "2h"}, ".duration", "spec.quorum.deadline"),
    ],
)
def test_anything_else_is_refused(a_training, given, field, said):
    (problem,) = validate.check_training(None, tuned(a_training, given))
    assert (problem.field, problem.operator_only) == (FIELD + field, True)
    assert said in problem.message
