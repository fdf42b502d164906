"""A recipe with a privacy budget is valid once it can tell the patients apart."""

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import validate
from tests.support.api import validation_parity
from tests.support.api.mistakes.recipes import BUDGET, BY_PATIENT, with_recipe

pytestmark = pytest.mark.promise

OWN = {"recipe": {"columns": {"patient": "Fallnummer"}}}
EACH = pytest.mark.parametrize(
    ("fields", "argument"),
    [
        (with_recipe(data=BY_PATIENT) | BUDGET, "--column=patient=id"),
        (
            with_recipe(data={"files": ["a"], "oneRecordPerPatient": True}) | BUDGET,
            "--one-record-per-patient",
        ),
        (
            with_recipe() | BUDGET | {"participants": [p | OWN for p in BUDGET["participants"]]},
            "--column=patient=Fallnummer",
        ),
    ],
    ids=["a column", "the statement", "each participant's own column"],
)


@EACH
def test_the_patients_are_an_argument_that_a_consent_covers(a_training, fields, argument):
    document = a_training(**fields)
    assert validate.check_training(None, document) == []
    spec = TrainingSpec.model_validate(document["spec"])
    assert all(argument in spec.trainer_for(one).args for one in spec.participants)


@pytest.mark.apiserver
@EACH
async def test_the_api_server_accepts_it_too(a_training, transport, fields, argument):
    assert await validation_parity.new_one(transport, "default")(a_training(**fields)) is None
