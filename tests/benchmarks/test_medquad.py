"""The comparison of unequal members is fair, and measures what the README recommends."""

import gzip
import json

import pytest
import yaml

from benchmarks.gain import members
from fedtrain.contract import RECIPES
from tests.support import docs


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
def test_the_readme_has_the_measured_rounds_but_no_fine_tuning():
    from benchmarks.gain import medquad, trainings

    ((_, text),) = docs.blocks(docs.ROOT / "README.md", "yaml")
    shown = yaml.safe_load(text)["spec"]
    measured = trainings.build_spec(medquad.CHOSEN, ["north", "south"])
    for field in ("rounds", "weight"):
        assert shown[field] == measured[field]
    assert "personalization" not in shown
    assert shown["recipe"]["epochs"] == measured["recipe"]["epochs"]
    usual = trainings.build_spec(medquad.BY_RECORDS, ["north"])["recipe"]["learningRate"]
    default = RECIPES["SFT"].choose_learning_rate(lora=True)
    assert shown["recipe"]["learningRate"] / default == measured["recipe"]["learningRate"] / usual
