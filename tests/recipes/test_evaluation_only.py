"""With `rounds: 0`, a recipe scores only a head that was trained for the manifest's labels."""

import json

import pytest
import transformers

from fedtrain import export
from fedtrain.aggregation.storage.checkpoint_import import import_model
from fedtrain.contract import EVALUATE_ONLY, ImportTask, ModelRef, select_scores
from fedtrain.errors import ContractError
from tests.support.recipes.classifier import (
    LABELS,
    ClassifierSite,
    an_encoder,
    make_rows,
    save_base,
)

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path, monkeypatch) -> ClassifierSite:
    return ClassifierSite(tmp_path, monkeypatch)


def give_head(site, labels):
    auto = transformers.AutoModelForSequenceClassification
    save_base(site.base, an_encoder(auto=auto, id2label=dict(enumerate(labels))))


def evaluate(site, *words, labels=LABELS, number=0):
    """The scores under a command that names no files to train on."""
    site.words = ["--test-files=test.jsonl", f"--labels={json.dumps(labels)}", EVALUATE_ONLY]
    site.run(task := site.exchange.evaluate(round=number), words=words)
    return select_scores(site.exchange.receipt(task).metrics)


@pytest.mark.parametrize("head", [None, ["w10", "w11", "other"], ["w10", "w11"]])
def test_a_base_without_a_head_for_the_labels_is_refused(site, head):
    if head:
        give_head(site, head)
    with pytest.raises(ContractError, match="no trained head") as raised:
        site.begin(EVALUATE_ONLY)
    assert raised.value.reason == "ModelUnsupported"


def test_a_head_in_another_order_and_case_is_matched_by_name(site):
    give_head(site, ["W12", "W10", "W11"])
    site.write("test", rows := [row for row in make_rows(40, LABELS, seed=2) if len(row[0]) < 30])
    site.begin(EVALUATE_ONLY)
    classify = transformers.pipeline("text-classification", str(site.base), device="cpu")
    right = [classify(text)[0]["label"].lower() == label for text, (label,) in rows]
    assert evaluate(site)["accuracy"] == pytest.approx(sum(right) / len(rows))
    with pytest.raises(ContractError, match="only an evaluation"):
        site.run(site.task(), words=("--files=train.jsonl",))


@pytest.mark.parametrize("words", [(), ("--lora",), ("--freeze-base",)], ids=str)
def test_a_stored_model_needs_no_head_in_its_base_but_the_same_labels(site, tmp_path, words):
    site.begin(*words)
    expected, stored = evaluate(site, *words), site.exchange.root / site.exchange.model.path
    if words != ("--freeze-base",):  # whose export is a model of sentence-transformers
        stored = export.export(stored, tmp_path / "export").parent
    about = {"training": "t", "uid": "u", "round": 0, "attempt": 2, "output": "global/0/2"}
    result = import_model(ImportTask(**about, source=str(stored)), site.exchange.root).result
    site.exchange.model = ModelRef(path="global/0/2", digest=result["digest"])
    assert evaluate(site, *words, number=1) == pytest.approx(expected)
    with pytest.raises(ContractError, match="label 0 is 'w12'"):
        evaluate(site, *words, labels=LABELS[::-1], number=2)
    # The export would keep the stored config, and so choose one label where several were scored.
    with pytest.raises(ContractError, match="multiLabel"):
        evaluate(site, *words, "--multi-label", number=3)
