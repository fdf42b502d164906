"""The table of roles, which decides whether a task falls under a data owner's privacy limit."""

from dataclasses import replace

import pytest

from fedtrain import contract
from fedtrain.contract import SCRATCH_ENV, ParticipantTask, Product, Role, RoleTraits
from fedtrain.errors import DataError
from fedtrain.privacy import budget, ledger

BUDGET = {"epsilon": 1.0, "delta": 1e-5, "rounds": 1}
TASK = ParticipantTask(
    role=Role.TRAIN, training="study", uid="u", round=1, participant="north", attempt=1, output=""
)


@pytest.fixture
def limited(tmp_path, monkeypatch):
    monkeypatch.setenv(SCRATCH_ENV, str(tmp_path))
    ledger.set_limit(tmp_path, 8, 1e-5)


def is_held_back(task):
    try:
        budget.check_limit(task)
    except DataError as error:
        return error.reason == "BudgetRequired"
    return False


def test_a_limit_holds_back_every_script_but_the_one_that_makes_the_initial_model(limited):
    scripts = {role for role in Role if role.traits.runs_script}
    assert {r for r in Role if is_held_back(replace(TASK, role=r))} == scripts - {Role.INIT}


@pytest.mark.promise
def test_a_budget_lets_training_and_what_is_only_acknowledged_pass_a_limit(limited):
    readers = [role for role in Role if role.traits.reads_people]
    passed = [r for r in readers if not is_held_back(replace(TASK, role=r, budget=BUDGET))]
    assert passed == [Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE, Role.ALONE]


@pytest.mark.parametrize("given", [None, BUDGET])
def test_a_role_whose_row_says_nothing_about_people_is_held_back(limited, monkeypatch, given):
    monkeypatch.setitem(contract.ROLE_TRAITS, Role.OPEN, RoleTraits(product=Product.METRICS))
    assert is_held_back(replace(TASK, role=Role.OPEN, budget=given))


def test_participants_publish_in_the_released_folders():
    roles = [role for role in Role if role.traits.at_participant]
    assert {role.value: contract.output_folder(role, "north", 3, 2) for role in roles} == {
        "init": "global/3/2",
        "train": "updates/north/3/2",
        "open": "updates/north/3/opening-2",
        "evaluate": "updates/north/3/evaluation-2",
        "personalize": "updates/north/3/personalization-2",
        "alone": "updates/north/3/alone-2",
    }
