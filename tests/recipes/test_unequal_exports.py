"""One manifest serves participants with and without a test file, and with their own spellings."""

import json

import pytest

from fedtrain.contract import SCHEMA_FILE
from fedtrain.contract.history import LABEL_SEPARATORS_READING
from fedtrain.errors import DataError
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


def test_a_training_that_began_earlier_reads_its_labels_as_it_did(site):
    site.write("test", [("w20", ["card_arrival"]), *[("w21", ["Card Arrival"])] * 3])
    site.begin(labels=["card_arrival", "other"])
    assert count_tested(site) == 4
    file = site.exchange.root / site.exchange.model.path / SCHEMA_FILE
    schema = json.loads(file.read_text())
    schema["history_v1"]["reading"] = LABEL_SEPARATORS_READING - 1
    file.write_text(json.dumps(schema))
    with pytest.raises(DataError, match="label"):
        count_tested(site, round=1)
