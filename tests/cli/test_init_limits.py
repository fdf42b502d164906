"""The limits that `init` writes fit the tokens of the records, here a token for each byte."""

import json
from pathlib import Path

import pytest

from fedoperator.client import manifest
from tests.support.init_command import _in_empty_folder, init, offline, save_model
from tests.support.init_projects import read_manifest
from tests.support.sites.invitations import invite

__all__ = ["_in_empty_folder", "init", "offline"]  # fixtures

BUDGET = ("--epsilon=3", "--one-record-per-person")


def write_pairs(answers, passage=""):
    rows = ({"prompt": f"Case {n}{passage}", "completion": one} for n, one in enumerate(answers))
    Path("pairs.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return "pairs.jsonl"


def read_recipe(project="."):
    return read_manifest(project)["spec"]["recipe"]


@pytest.mark.parametrize("length", [40, 700])
def test_the_training_answers_fit_with_some_room(init, length):
    assert "maxNewTokens" not in init(write_pairs(["7" * length] * 60))
    assert length < read_recipe()["maxNewTokens"] < 1.6 * length


def test_an_answer_counts_even_if_the_sample_and_the_longest_record_miss_it(init):
    rows = [{"prompt": f"Case {n}", "completion": "a"} for n in range(2500)]
    for row in rows[:20]:
        row["prompt"] += "x" * 200
    rows[1501]["completion"] = "7" * 90
    Path("pairs.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    Path("test.jsonl").write_text(json.dumps({"prompt": "Another case", "completion": "7" * 400}))
    init("pairs.jsonl", "--participants=1", "--test=test.jsonl")
    assert 90 < read_recipe()["maxNewTokens"] < 400, "and no test answer counts"


def test_answers_that_leave_prompts_no_room_are_pointed_out(init):
    printed = init(
        write_pairs(["7" * 200] * 60, "x" * 200), save_model(max_position_embeddings=256)
    )
    assert read_recipe()["maxNewTokens"] == 128
    assert "but maxNewTokens is only 128" in printed


def test_offline_any_byte_may_be_a_token(init, offline):
    assert "maxNewTokens and any numbers of windows are estimates" in init(
        write_pairs(["7" * 40] * 60)
    )
    assert read_recipe()["maxNewTokens"] > 40


@pytest.mark.parametrize("flags", [(), BUDGET])
def test_the_limits_of_a_second_project_grow_and_never_shrink(init, flags):
    init(write_pairs(["a"] * 60), *flags, "--out=first")
    printed = init(write_pairs(["a"] * 60 + ["7" * 400] * 60), "--from=first", "--out=second")
    grown = read_recipe("second")
    assert grown["maxNewTokens"] > 400
    assert f"maxNewTokens {grown['maxNewTokens']}" in printed
    assert grown.get("maxLength") == (1024 if flags else None)
    assert f"cut 0 at maxLength {grown.get('maxLength', 8192)}" in printed
    init(write_pairs(["a"] * 200), "--from=second", "--out=third")
    assert read_recipe("third") == grown


def test_a_second_project_keeps_the_users_windows_and_generates_only_if_asked(init):
    Path("texts.jsonl").write_text("".join(f'{{"text": "{n} {"x" * 300}"}}\n' for n in range(60)))
    for project, file in (("texts", "texts.jsonl"), ("pairs", write_pairs(["a"] * 60))):
        init(file, f"--out={project}")
        with manifest.edit(Path(project, "federation.yaml")) as found:
            found.training["spec"]["recipe"].pop("maxNewTokens", None)
            found.training["spec"]["recipe"]["maxLength"] = 100
        assert "at maxLength 100" in init(file, f"--from={project}", f"--out={project}-2")
        assert read_recipe(f"{project}-2") == read_recipe(project)


@pytest.mark.parametrize(("passage", "length"), [(10, 1024), (1500, 2048)])
def test_a_later_budget_gets_a_length_that_fits_the_records(init, passage, length):
    init(write_pairs(["a"] * 60, "x" * passage))
    assert "maxLength" not in read_recipe()
    invite(Path("federation.yaml"), "north", "south", "--url=https://localhost:8443", *BUDGET)
    assert manifest.load("federation.yaml").training["spec"]["recipe"]["maxLength"] == length
