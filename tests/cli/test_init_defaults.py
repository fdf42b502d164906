"""The model, the learning rate, the entities and the main metric that `fedtrain init` chooses."""

import json
from pathlib import Path

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.init import document
from fedtrain.files import hub_download
from tests.support.init_command import _in_empty_folder, init, read_records, read_spec, stay_offline
from tests.support.recipes.tagging import a_tokenizer

__all__ = ["_in_empty_folder", "init"]  # fixtures


def write_records(records):
    Path("notes.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
    return "notes.jsonl"


def tagged(text, *spans):
    """30 different records that begin with `text`."""
    marked = [{"start": a, "end": b, "label": label, "text": text[a:b]} for a, b, label in spans]
    return [{"text": f"{text} {n}", "spans": marked} for n in range(30)]


ENGLISH = tagged("The hospital is in Leeds", (19, 24, "place"))
CHINESE = tagged("这家医院在中国有CT", (5, 7, "place"))
WORDPIECE = "distilbert/distilbert-base-multilingual-cased"


@pytest.mark.parametrize(
    ("records", "model", "rate"),
    [
        (CHINESE, WORDPIECE, 0.0001),
        (ENGLISH * 3 + CHINESE, WORDPIECE, 0.0001),
        (ENGLISH, document.ENCODERS[True], 0.0004),
        (tagged("この病院はアメリカにある", (5, 9, "place")), document.ENCODERS[False], 0.0004),
        (tagged("Die Klinik ist in Bonn", (18, 22, "place")), document.ENCODERS[False], 0.0004),
    ],
)
def test_a_tagger_suits_the_language(init, records, model, rate):
    assert "size is unknown" not in init(write_records(records))
    assert read_spec()["model"]["base"] == {"hub": model}
    assert read_spec()["recipe"]["learningRate"] == rate


@pytest.mark.parametrize(("width", "rate"), [(128, 0.0004), (768, 0.0001), (1024, 0.00005)])
@pytest.mark.parametrize("model", ["bert", "org/not-cached"])
def test_a_wider_tagger_gets_a_lower_rate(init, monkeypatch, model, width, rate):
    def fetch(name, target):
        return Path("bert") if target else stay_offline(name, target)

    monkeypatch.setattr(hub_download, "fetch_without_weights", fetch)
    sizes = {"hidden_size": width, "intermediate_size": 4 * width, "vocab_size": 100}
    sizes |= {"num_attention_heads": 4, "num_hidden_layers": 2, "max_position_embeddings": 512}
    a_tokenizer().save_pretrained("bert")
    Path("bert/config.json").write_text(json.dumps({"model_type": "bert", **sizes}))
    assert "size is unknown" not in init(write_records(ENGLISH), "--model", model)
    assert read_spec()["recipe"]["learningRate"] == rate


def test_a_tagger_of_unknown_size_gets_the_recipes_own_rate(init):
    init(write_records(ENGLISH), "--model=org/unreachable")
    assert read_spec()["recipe"]["learningRate"] == 0.0001


def test_the_outermost_entities_are_kept_and_the_others_counted(init):
    inner = [(0, 2, "body"), (1, 3, "body"), (3, 5, "symptom")]
    records = tagged(
        "左腹部疼痛胃正常", *inner, (0, 5, "symptom"), (0, 5, "symptom"), (5, 6, "body")
    )
    printed = init(write_records(records))
    kept = [[span["text"] for span in record["spans"]] for *_, record in read_records()]
    assert kept == [["左腹部疼痛", "胃"]] * 30
    assert "90 of 150" in printed
    assert "'body' (60), 'symptom' (30)" in printed


@pytest.mark.parametrize("other", [(1, 4, "body"), (0, 3, "symptom")])
def test_a_record_is_left_out_if_neither_entity_is_the_outer_one(init, other):
    unclear = tagged("左腹部疼痛", (0, 3, "body"), other)[:2]
    printed = init(write_records(CHINESE + unclear))
    assert len(read_records()) == 30
    assert "Left out 2 records" in printed
    assert "labelMap" not in printed


@pytest.mark.parametrize(
    ("answers", "metric"),
    [
        (["治疗方案", "其他"] * 20, "accuracy"),
        ([f"intent {n}" for n in range(77)] * 4 + ["a typo"], "accuracy"),
        ([f"answer {n}" for n in range(40)], None),
        (["none"] * 80 + [f"finding {n}" for n in range(20)], None),
        (["Take some rest. " * 10, "See a doctor. " * 10] * 20, None),
    ],
)
def test_accuracy_leads_only_if_the_answers_are_a_few_labels(init, answers, metric):
    records = [{"prompt": f"case {n}", "completion": one} for n, one in enumerate(answers)]
    assert ("accuracy" in init(write_records(records))) == bool(metric)
    keep = read_spec().get("keep", {})
    assert keep.get("metric") == metric
    assert ("last" in keep) == ("memorization" in read_spec()["evaluation"])


def test_conversations_that_end_alike_have_no_labels(init):
    def chat(n):
        turns = zip(["user", "assistant"] * 2, [f"{n}?", f"{n}!", "Thanks", "Bye"], strict=True)
        return {"messages": [{"role": role, "content": text} for role, text in turns]}

    init(write_records(map(chat, range(30))))
    assert "keep" not in read_spec()


def test_with_a_budget_no_metric_is_named_because_the_scores_stay_private(init):
    records = [{"prompt": f"case {n}", "completion": "AB"[n % 2]} for n in range(30)]
    init(write_records(records), "--epsilon=3", "--one-record-per-person")
    assert "keep" not in read_spec()


@pytest.mark.parametrize(
    ("flags", "every", "weight"),
    [([], 3, "Roots"), (["--rounds=2"], 2, "Roots"), (["--epochs=5"], 3, "Balanced")],
)
def test_a_classifier_gets_a_curve_and_counts_size_once(init, flags, every, weight):
    init(write_records({"text": f"case {n}", "label": "AB"[n % 2]} for n in range(30)), *flags)
    assert read_spec()["evaluation"]["every"] == every
    assert TrainingSpec.model_validate(read_spec()).weighting == weight
