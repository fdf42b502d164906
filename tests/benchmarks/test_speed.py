"""The benchmark beside Flower and FLARE gives all systems the same work, and times our steps."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks import speed
from benchmarks.federations.fine_tuning import systems
from benchmarks.federations.fine_tuning.plan import TEST_RECORDS, Plan, write_data
from fedoperator.local.validation import validate_training

pytestmark = pytest.mark.release


@pytest.fixture
def plan(tmp_path: Path) -> Plan:
    return Plan(base=str(tmp_path / "base"), data=str(tmp_path / "data"), rounds=3, steps=2)


def test_each_participant_has_one_epoch_of_records_and_none_of_the_test_set(plan: Plan) -> None:
    write_data(plan)
    prompts = {
        file.parent.name: {json.loads(line)["prompt"][0]["content"] for line in lines}
        for file in Path(plan.data).glob("*/train.jsonl")
        for lines in [file.read_text().splitlines()]
    }
    assert {name: len(own) for name, own in prompts.items()} == {
        "0": 24,
        "1": 24,
        "test": TEST_RECORDS,
    }
    assert not prompts["test"] & (prompts["0"] | prompts["1"])


@pytest.mark.parametrize("pods", ["Resident", "PerRound"])
def test_its_training_is_valid(plan: Plan, pods: str) -> None:
    assert validate_training(systems.build_training(plan, pods), None).spec.pods == pods


def test_the_timer_still_finds_the_recipes_step() -> None:
    code = (
        f"import runpy; runpy.run_path({str(systems.SCRIPTS / 'timing/sitecustomize.py')!r}); "
        "from fedtrain.recipes.training import script; print(script.OrdinaryLoop._take_step)"
    )
    command = [sys.executable, "-c", code, "fedtrain.recipes.sft"]
    assert "take_timed_step" in subprocess.check_output(command, text=True, timeout=300)


def test_the_table_splits_the_time() -> None:
    result = speed.Result(cost=systems.Cost(total=200, in_steps=150, memory=2**31), loss=1.25)
    row = speed.format_table({"FLARE": result}).splitlines()[-1]
    assert row == "| FLARE | 200 s | 150 s | 50 s | 75% | 2.0 GiB | 1.250 |"
