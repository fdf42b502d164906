"""The rate of `fedtrain init`'s classifier follows its numbers of labels and records."""

import json
from pathlib import Path

import pytest

from fedoperator.cli import main
from fedoperator.client import manifest
from tests.support.init_command import _in_empty_folder, init, read_spec

__all__ = ["_in_empty_folder", "init"]  # fixtures


def write_table(labels, records=600, *, is_multi_label=False):
    rows = [{"text": f"This is case {n}.", "label": f"kind {n % labels}"} for n in range(records)]
    if is_multi_label:
        rows = [row | {"label": [row["label"], "urgent"]} for row in rows]
    Path("cases.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return "cases.jsonl"


@pytest.mark.parametrize(("labels", "rate"), [(3, 0.005), (56, 0.007), (77, 0.01), (100, 0.01)])
def test_few_labels_get_a_low_rate(init, labels, rate):
    init(write_table(labels), "--participants=1")
    assert read_spec()["recipe"]["learningRate"] == rate


@pytest.mark.parametrize(("records", "rate"), [(2600, 0.007), (4000, 0.01)])
def test_many_records_get_a_higher_rate_however_few_the_labels(init, records, rate):
    init(write_table(3, records))
    assert read_spec()["recipe"]["learningRate"] == rate


@pytest.mark.parametrize(
    ("flag", "rate"),
    [
        ("--rounds=3", 0.01),
        ("--steps=2", 0.01),
        ("--epochs=5", 0.01),
        ("--rounds=60", 0.005),
        ("--epochs=300", 0.005),
    ],
)
def test_a_short_training_keeps_the_full_rate(init, flag, rate):
    init(write_table(3), flag)
    assert read_spec()["recipe"]["learningRate"] == rate


def test_members_that_all_lack_a_label_keep_the_full_rate(init):
    for name, labels in {"north": "ab", "south": "bc"}.items():
        rows = (f"Case {n} of the {name},{labels[n % 2]}\n" for n in range(60))
        Path(f"{name}.csv").write_text("text,label\n" + "".join(rows))
    init("north.csv", "south.csv")
    assert read_spec()["recipe"]["learningRate"] == 0.01


def test_several_labels_for_a_record_keep_the_full_rate(init):
    init(write_table(3, is_multi_label=True))
    recipe = read_spec()["recipe"]
    assert (recipe["multiLabel"], recipe["learningRate"]) == (True, 0.01)


@pytest.mark.parametrize(("own_rate", "rate"), [(0.002, 0.01), (0.007, 0.01), (0.001, 0.001)])
def test_a_later_budget_restores_the_full_rate_unless_init_never_writes_this_one(
    init, own_rate, rate
):
    init(write_table(3))
    with manifest.edit(Path("federation.yaml")) as found:
        found.training["spec"]["recipe"]["learningRate"] = own_rate
    flags = ["--url=https://fed.example.org", "--epsilon=3", "--one-record-per-person"]
    assert main.main(["site", "invite", "north", "south", *flags, "--to=federation.yaml"]) == 0
    assert manifest.load_valid("federation.yaml").training["spec"]["recipe"]["learningRate"] == rate


@pytest.mark.parametrize("rehearsal", [[], ["--epsilon=3", "--one-record-per-person"]])
def test_only_local_noise_gets_a_proximal_term(init, rehearsal):
    init(write_table(3), *rehearsal)
    assert read_spec().get("strategy") == ({"name": "FedAdam"} if rehearsal else None)
    flags = ["--url=https://fed.example.org", "--epsilon=3", "--one-record-per-person"]
    assert main.main(["site", "invite", "north", "south", *flags, "--to=federation.yaml"]) == 0
    spec = manifest.load_valid("federation.yaml").training["spec"]
    assert spec["strategy"] == {"name": "FedProx", "mu": 0.02}


@pytest.mark.parametrize("is_multi_label", [False, True])
def test_a_later_budget_keeps_a_rate_that_init_cannot_have_lowered(init, is_multi_label):
    init(write_table(3, is_multi_label=is_multi_label))
    with manifest.edit(Path("federation.yaml")) as found:
        found.training["spec"]["recipe"]["learningRate"] = 0.005
        if not is_multi_label:
            del found.training["spec"]["keep"]  # as in a project of 0.9.0
    flags = ["--url=https://fed.example.org", "--epsilon=3", "--one-record-per-person"]
    assert main.main(["site", "invite", "north", "south", *flags, "--to=federation.yaml"]) == 0
    spec = manifest.load_valid("federation.yaml").training["spec"]
    assert spec["recipe"]["learningRate"] == 0.005
