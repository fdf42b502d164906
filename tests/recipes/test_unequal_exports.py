"""One manifest serves participants with and without a test file, and with their own spellings."""

import json

import pytest

from fedtrain.contract import SCHEMA_FILE
from tests.support.recipes.classifier import ClassifierSite

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = ClassifierSite(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def count_tested(site, **task):
    site.run(evaluation := site.exchange.evaluate(**task))
    return site.exchange.receipt(evaluation).samples


def test_a_participant_is_evaluated_on_its_test_file_or_else_on_held_out_records(site, capfd):
    site.write("train", [(f"w{n}", ["w10"]) for n in range(20, 80)])
    site.begin("--hold-out=0.5")
    (site.data / "train.jsonl").rename(site.data / "away")
    assert count_tested(site) == 4
    (site.data / "away").rename(site.data / "train.jsonl")
    (site.data / "test.jsonl").unlink()
    assert 15 < count_tested(site, round=1) < 45
    assert "so recipe.data.holdOut chooses" in "".join(capfd.readouterr())


def test_labels_match_also_if_an_older_trainer_has_made_the_initial_model(site):
    site.write("test", [("w20", ["card_arrival"]), *[("w21", ["Card Arrival"])] * 3])
    site.begin(labels=["card_arrival", "other"])
    file = site.exchange.root / site.exchange.model.path / SCHEMA_FILE
    schema = json.loads(file.read_text())
    schema["history_v1"]["reading"] = 7
    file.write_text(json.dumps(schema))
    assert count_tested(site) == 4
