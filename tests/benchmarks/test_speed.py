"""The benchmark beside Flower and FLARE gives all systems the same work, and times our steps."""

import csv
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks import speed
from benchmarks.federations.fine_tuning import systems
from benchmarks.federations.fine_tuning.plan import (
    FILE,
    MAX_LENGTH,
    TEST_RECORDS,
    Plan,
    Record,
    read_records,
    write_data,
)
from fedoperator.local.validation import validate_training

pytestmark = pytest.mark.release


@pytest.fixture
def plan(tmp_path: Path) -> Plan:
    return Plan(base=str(tmp_path / "base"), data=str(tmp_path / "data"), rounds=3, steps=2)


class Letters:
    """A tokenizer with one token for each character."""

    def apply_chat_template(self, messages: list[dict[str, str]]) -> dict[str, list[int]]:
        return {"input_ids": [ord(letter) for one in messages for letter in one["content"]]}


def read_dialogues(folder: Path, dialogues: list[str]) -> list[Record]:
    with open(folder / FILE, "w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([("section_text", "dialogue"), *(("n", d) for d in dialogues)])
    return read_records(folder, Letters())


def test_repeated_dialogues_and_those_that_would_be_truncated_are_left_out(tmp_path: Path) -> None:
    longest = "x" * (MAX_LENGTH - 1)
    records = read_dialogues(tmp_path, ["a\nb", "a\nb", longest, longest + "x"])
    assert sorted(record["prompt"][0]["content"] for record in records) == ["a\nb", longest]


def test_too_few_records_are_refused(plan: Plan, tmp_path: Path) -> None:
    records = read_dialogues(tmp_path, [str(n) for n in range(47 + TEST_RECORDS)])
    with pytest.raises(ValueError, match=f"needs {48 + TEST_RECORDS} records"):
        write_data(plan, records)


def test_each_participant_has_one_epoch_of_records_and_none_of_the_test_set(
    plan: Plan, tmp_path: Path
) -> None:
    write_data(plan, read_dialogues(tmp_path, [str(n) for n in range(48 + TEST_RECORDS)]))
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
        "from fedtrain.recipes.training import ordinary; print(ordinary.OrdinaryLoop._take_step)"
    )
    command = [sys.executable, "-c", code, "fedtrain.recipes.sft"]
    assert "take_timed_step" in subprocess.check_output(command, text=True, timeout=300)


def test_a_plan_in_float32_keeps_the_recipe_from_bfloat16() -> None:
    code = (
        f"import runpy; runpy.run_path({str(systems.SCRIPTS / 'timing/sitecustomize.py')!r}); "
        "from fedtrain.recipes import script; print(script.has_fast_bf16())"
    )
    command = [sys.executable, "-c", code, "fedtrain.recipes.sft"]
    environment = os.environ | {"BENCH_DTYPE": "float32", "CUDA_VISIBLE_DEVICES": ""}
    assert subprocess.check_output(command, env=environment, text=True, timeout=300) == "False\n"


def test_the_default_pods_are_compared_with_the_faster_peer() -> None:
    totals = {"fedtrain-Resident": 10, "fedtrain-PerRound": 20, "FLARE": 100, "Flower": 80}
    results = {
        name: speed.Result(cost=systems.Cost(total=total, in_steps=1, tokens=1, memory=1), loss=1)
        for name, total in totals.items()
    }
    assert "0.25 of the time of Flower" in speed.compare_with_peers(results)[0]
    del results["Flower"]
    assert speed.compare_with_peers(results) == []


def test_the_table_splits_the_time() -> None:
    cost = systems.Cost(total=200, in_steps=150, tokens=12345, memory=2**31)
    result = speed.Result(cost=cost, loss=1.25)
    row = speed.format_table({"FLARE": result}).splitlines()[-1]
    assert row == "| FLARE | 200 s | 150 s | 50 s | 12,345 | 2.0 GiB | 1.250 |"
