"""The comparison of unequal members is fair, and measures what the README recommends."""

import csv
import gzip
import json
from collections import Counter

import pytest
import yaml

from benchmarks.gain import members
from fedtrain.contract import RECIPES
from tests.support import docs


def test_each_draw_has_its_own_topics_and_uses_no_record_twice(tmp_path):
    for part, count in {"train": 120, "test": 40}.items():
        rows = [(f"{part} {t} {n}", f"topic_{t}") for t in range(12) for n in range(count)]
        with (tmp_path / f"{part}.csv").open("w", newline="") as file:
            csv.writer(file).writerows([("text", "category"), *rows])
    large, small = members.split_different_topics(tmp_path, 0).values()
    assert sorted(Counter(one.completion for one in small.train).values()) == [2, 2, 2, 2, 12, 12]
    assert len(set(large.test + small.test)) == 6 * 40
    used = large.train + large.validation + small.train + small.validation
    assert len(set(used)) == 320 + 64 + 32 + 64
    control = members.split_same_topics(tmp_path, 1)["large"]
    assert {one.completion for one in used}.isdisjoint(one.completion for one in control.train)


def test_no_disease_is_both_learned_and_tested(tmp_path):
    rows = [{"topic": n // 7, "question": f"{n}?", "opening": n // 7} for n in range(1000)]
    for name in members.MEDQUAD_SIZES:
        text = "\n".join(map(json.dumps, rows))
        (tmp_path / f"{name}.jsonl.gz").write_bytes(gzip.compress(text.encode()))
    for name, member in members.split_medquad(tmp_path).items():
        parts = [member.train, member.validation, member.test]
        topics = [{one.completion for one in part} for part in parts]
        assert len(set.union(*topics)) == sum(map(len, topics))
        assert len(member.train) == members.MEDQUAD_SIZES[name]


@pytest.mark.thorough
def test_the_readme_has_the_chosen_settings():
    from benchmarks.gain import trainings, unequal

    ((_, text),) = docs.blocks(docs.ROOT / "README.md", "yaml")
    shown = yaml.safe_load(text)["spec"]
    measured = trainings.build_spec(unequal.CHOSEN, ["north", "south"])
    for field in ("rounds", "weight", "personalization"):
        assert shown[field] == measured[field]
    assert shown["recipe"]["epochs"] == measured["recipe"]["epochs"]
    usual = trainings.build_spec(unequal.BY_RECORDS, ["north"])["recipe"]["learningRate"]
    default = RECIPES["SFT"].choose_learning_rate(lora=True)
    assert shown["recipe"]["learningRate"] / default == measured["recipe"]["learningRate"] / usual
