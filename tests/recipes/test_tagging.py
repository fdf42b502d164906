"""TokenClassification learns, and scores, what Transformers' pipeline finds."""

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest
import torch
import transformers

from fedtrain.contract import SCRATCH_ENV
from fedtrain.errors import ContractError, DataError
from fedtrain.privacy import budget, ledger
from fedtrain.privacy.accounting import CLIP
from fedtrain.recipes.data import DataOptions, prepare
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.token_classification.recipe import TokenClassification
from fedtrain.recipes.token_classification.tags import name_classes
from fedtrain.recipes.training import evaluation
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.privacy.hospital import BUDGET
from tests.support.privacy.language import BATCH, PATIENTS, run_on_two_ranks, watch_steps
from tests.support.recipes.parts import build_recipe, create_encoder
from tests.support.recipes.sft import Site
from tests.support.recipes.tagging import (
    LABELS,
    make_notes,
    save_base,
    score_with_seqeval,
    write_notes,
)

pytestmark = pytest.mark.thorough

TOKENIZERS = ["wordpiece", "bytes", "sentencepiece"]
LABELS_OPTION = f"--labels={json.dumps(LABELS)}"


def load(folder, notes, **parameters):
    """The recipe for the model in `folder`/base, its records, and the lines of its log."""
    recipe = build_recipe(TokenClassification, folder / "base", LABELS_OPTION, **parameters)
    write_notes(folder / "notes.jsonl", notes)
    options = DataOptions(
        files=("notes.jsonl",), max_length=recipe.limit_length(recipe.settings.max_length)
    )
    log = []
    encoder = create_encoder(recipe, options)
    records, _ = prepare(folder, options, encoder, folder / "cache", log=log.append)
    return recipe, records, log


def measure(recipe, records):
    return evaluation.measure(ModelRunner(recipe), records).metrics["counts"].compute_scores()


def run_pipeline(model, tokenizer, notes):
    call = dict(model.config.task_specific_params["token-classification"])
    tokenizer.model_max_length = call.pop("model_max_length")
    tagger = transformers.pipeline("token-classification", model, tokenizer=tokenizer, **call)
    return tagger([note["text"] for note in notes])


@pytest.mark.parametrize("kind", TOKENIZERS)
def test_the_scores_are_seqevals_for_the_entities_of_the_pipeline(tmp_path, kind):
    # A random head makes every mistake, and its windows disagree wherever they overlap.
    save_base(tmp_path / "base", kind, head=["I-Drug", "B-DISEASE", "O", "B-Drug", "I-DISEASE"])
    recipe, records, _ = load(tmp_path, notes := make_notes(30))
    assert len(records[0]["lengths"]) >= 3
    assert recipe.model.config.id2label[0] == "I-drug"
    found = run_pipeline(recipe.model.eval(), recipe.tokenizer, notes)
    expected = score_with_seqeval(notes, found)
    assert 0 < expected["micro_f1"] < 1
    assert measure(recipe, records) == pytest.approx(expected, abs=1e-12)


@pytest.mark.parametrize("kind", TOKENIZERS)
def test_a_model_that_predicts_the_training_labels_makes_the_pipeline_find_every_entity(
    tmp_path, kind
):
    save_base(tmp_path / "base", kind)
    notes = make_notes(12)
    notes.append({"text": "heparin", "spans": [{"start": 0, "end": 7, "label": "drug"}]})
    # An entity is sure to be whole in some window only if it is no longer than their overlap.
    recipe, records, log = load(tmp_path, notes, maxLength=36)
    rows = iter([row for record in records for row in split_record(record)])

    def recite(module, inputs, logits):
        # The pipeline must not look at a token without a label, so that one gets a wrong class.
        labels = [label if label >= 0 else 1 for label in next(rows)["labels"]]
        logits[0, : len(labels)] = torch.nn.functional.one_hot(torch.tensor(labels), 5)

    recipe.model.classifier.register_forward_hook(recite)
    found = run_pipeline(recipe.model.eval(), recipe.tokenizer, notes)
    assert score_with_seqeval(notes, found)["micro_f1"] == 1
    assert not any("inside a word" in line for line in log)


def test_an_entity_inside_a_word_is_reported_and_counts_as_missed(tmp_path):
    save_base(tmp_path / "base")
    span = {"start": 0, "end": 3, "label": "drug", "text": "hep"}
    recipe, records, log = load(tmp_path, [{"text": "heparin", "spans": [span]}])
    warnings = [line for line in log if line.startswith("warning: ")]
    assert any("line 1" in line and "inside a word" in line for line in warnings)
    with torch.no_grad():
        recipe.model.classifier.bias[recipe.model.config.label2id["B-drug"]] = 100
    assert measure(recipe, records)["recall"] == 0


def test_the_owner_sees_the_entities_of_the_first_record(tmp_path):
    save_base(tmp_path / "base")
    note = {
        "tokens": ["has", "acute", "gastritis", "heparin"],
        "tags": "O B-disease I-disease B-drug",
    }
    recipe, records, _ = load(tmp_path, [note])
    _, line = create_encoder(recipe, DataOptions(files=())).preview(records[0])
    assert line == "has [[acute gastritis|disease]] [[heparin|drug]]"


def test_a_window_without_room_for_text_is_refused(tmp_path):
    save_base(tmp_path / "base")
    with pytest.raises(ContractError, match="maxLength"):
        load(tmp_path, make_notes(1), maxLength=2)


@pytest.mark.parametrize("labels", [["O", "PER"], ["B-PER", "I-PER"]])
def test_tags_in_place_of_kinds_are_refused(labels):
    with pytest.raises(ContractError, match="kinds of entities"):
        name_classes(labels)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(budget, "draw_noise", lambda _: 4.0)
    site = Site(tmp_path, monkeypatch)
    site.kind = TokenClassification
    for file in site.base.iterdir():
        file.unlink()
    save_base(site.base)
    yield site
    site.exchange.stop()


@pytest.mark.parametrize("words", [(), ("--lora",)], ids=["all", "lora"])
def test_all_windows_of_a_person_move_a_step_by_at_most_the_clipping_norm(site, words):
    site.begin(LABELS_OPTION, "--one-record-per-patient", *words)
    ordinary = [note for note in make_notes(2 * PATIENTS) if len(note["spans"]) == 3][:PATIENTS]
    sums = []
    for attempt, notes in enumerate([ordinary, ordinary + make_notes(1)], 1):
        write_notes(site.data / "train.jsonl", notes)
        write_notes(site.data / "test.jsonl", notes[:1])
        task = site.task(1, attempt, batchSize=BATCH, steps=1)
        with watch_steps(site.patch) as steps:
            site.run(replace(task, budget=BUDGET, unit="Samples"))
        sums.append(steps[0][0])
    assert (sums[1] - sums[0]).norm() == pytest.approx(CLIP, rel=1e-4)


@pytest.mark.promise
@pytest.mark.parametrize(
    ("name", "header", "record", "waits"),
    [
        ("a.conll", "", "-DOCSTART- O\n\n{} O\n\nb O\n\n", True),
        ("a.tsv", "patient\ttoken\ttag\n", "{}\ta\tO\n", False),
        ("a.csv", "text,spans\n", "{},[]\n", False),
    ],
    ids=["letters", "a column", "a table"],
)
def test_a_training_that_counted_sentences_waits_for_the_owner(site, name, header, record, waits):
    site.begin(LABELS_OPTION)
    site.words = [LABELS_OPTION, f"--files={name}", "--one-record-per-patient"]
    (site.data / name).write_text(header + "".join(map(record.format, range(PATIENTS))))
    first, second, third = (
        replace(site.task(1, attempt, batchSize=2, steps=1), budget=BUDGET, unit="Samples")
        for attempt in (1, 2, 3)
    )
    site.run(first)
    scratch = Path(os.environ[SCRATCH_ENV])
    next(scratch.rglob("unit-checked")).unlink()  # 0.3.0 has no such file
    with site.patch.context() as patch:
        if waits:
            patch.setenv("CONFIRM_PRIVACY_UNIT", "another training")
            with pytest.raises(DataError, match=f"CONFIRM_PRIVACY_UNIT={first.uid}") as raised:
                site.run(second)
            assert raised.value.reason == "PrivacyUnitUnconfirmed"
            patch.setenv("CONFIRM_PRIVACY_UNIT", first.uid)
        site.run(second)
    site.run(third)
    assert [line.attempt for line in ledger.read(scratch).lines] == [1, 2, 3]


@pytest.mark.processes
@pytest.mark.release  # test_sft.py shows the same for the trainer that all recipes share
def test_two_ranks_take_the_same_steps_as_one(site, tmp_path):
    site.begin(LABELS_OPTION)
    for name in ("train", "test"):
        write_notes(site.data / f"{name}.jsonl", make_notes(7))

    def train(attempt):
        # In two of the steps, one rank has no record.
        site.run(task := site.task(1, attempt, epochs=2))
        if torch.distributed.is_initialized():
            torch.distributed.barrier()
        return torch.from_numpy(site.update(task))

    two, one = run_on_two_ranks(lambda: train(1), tmp_path / "ranks"), train(2)
    assert (two - one).norm() < 0.01 * one.norm()
