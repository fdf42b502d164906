"""A recipe that continues from an earlier training starts with exactly that training's scores."""

import pytest

from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import select_scores
from tests.support.local.continuation import train
from tests.support.recipes.classifier import LABELS, make_rows, save_base, write_table

pytestmark = [pytest.mark.processes, pytest.mark.release]


@pytest.mark.parametrize(
    ("recipe", "fields"),
    [
        pytest.param({}, {"adapters": {"aggregation": "FrozenA", "rank": 4}}, id="FrozenA"),
        pytest.param({"freezeBase": True}, {}, id="head"),
    ],
)
def test_the_initial_scores_are_the_earlier_final_ones(tmp_path, recipe, fields):
    save_base(tmp_path / "base")
    for file in ("train.csv", "test.csv"):
        write_table(tmp_path / "a" / file, make_rows(60, LABELS, seed=0))
    data = {"files": ["train.csv"], "testFiles": ["test.csv"]}
    settings = {"labels": LABELS, "data": data, "epochs": 2, "learningRate": 0.01, "maxLength": 16}
    spec = {
        "rounds": 1,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": {"name": "TextClassification", **settings, **recipe},
        "evaluation": {"baselines": ["Initial"]},
        "participants": [{"name": "a", "data": {"claimName": "a"}}],
        **fields,
    }
    scores = []
    for name, earlier in (("first", None), ("second", "first")):
        code, said = train(tmp_path, name, spec, "--claim=a=a", earlier=earlier)
        assert code == 0, said
        status = RunDir(tmp_path / f"runs/{name}-out").read_training().status
        scores.append(status.baselines.participants[0])
    first, second = scores
    assert select_scores(second.initial) == pytest.approx(select_scores(first.together))
    assert first.initial["loss"] > second.initial["loss"] > second.together["loss"]
