"""Tests the recipe TextClassification with a tiny model; Transformers says what is right."""

import json
import math
import shutil
from dataclasses import replace

import numpy as np
import pytest
import torch
import transformers
from transformers import AutoModelForSequenceClassification as Classifier

from fedtrain.contract import TRIAL_DATA_FILE, TRIAL_ENV
from fedtrain.errors import ContractError, DataError, TryAgain
from fedtrain.files.manifest import Manifest
from fedtrain.files.schema import Schema
from fedtrain.privacy import budget
from fedtrain.privacy.accounting import CLIP
from fedtrain.recipes import script
from fedtrain.recipes.data import pieces
from fedtrain.recipes.text_classification.features import FeatureExtractor
from fedtrain.recipes.text_classification.frozen import FrozenTextClassification
from fedtrain.recipes.text_classification.recipe import TextClassification
from fedtrain.recipes.training.batches import pad_records
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from fedtrain.recipes.training.own_records import OwnRecords
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.sealing.fixed_point import find_unsealable
from tests.support.privacy.hospital import BUDGET
from tests.support.privacy.language import BATCH, PATIENTS, run_on_two_ranks, watch_steps
from tests.support.recipes.classifier import (
    LABELS,
    ClassifierSite,
    an_encoder,
    make_rows,
    save_base,
)
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import distance
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = ClassifierSite(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def load(folder, model, *words, labels=LABELS, rank=None, bf16=False):
    save_base(folder, model)
    words = f"--labels={json.dumps(labels)}", *words
    recipe = build_recipe(TextClassification, folder, *words, rank=rank, bf16=bf16)
    recipe.objective.inspect_model()
    return recipe


@pytest.mark.parametrize("kind", ["bert", "roberta", "llama"])
@pytest.mark.parametrize("multi_label", [False, True])
def test_the_loss_of_a_batch_is_that_of_transformers_on_each_text(tmp_path, kind, multi_label):
    recipe = load(tmp_path, an_encoder(kind), *["--multi-label"] * multi_label)
    limit, expected, records = recipe.limit_length(1024), 0.0, []
    assert limit == (30 if kind == "roberta" else 32)
    for text, own in make_rows(8, LABELS, seed=2, multi_label=multi_label):
        ids = recipe.tokenizer(text, truncation=True)["input_ids"]
        positions = sorted(map(LABELS.index, own))
        records.append({"input_ids": ids, "labels": positions + [3] * multi_label})
        truth = [[float(n in positions) for n in range(3)]] if multi_label else positions
        loss = recipe.model(torch.tensor([ids]), labels=torch.tensor(truth)).loss.item()
        expected += loss * (3 if multi_label else 1)
    assert max(len(record["input_ids"]) for record in records) == limit
    batch = pad_records([*records, {"input_ids": [5, 6], "labels": [-100, -100]}])
    assert recipe.objective.count_targets(batch).sum() == 8
    assert recipe.objective.compute_losses(recipe.model, batch).sum().item() == pytest.approx(
        expected, rel=1e-4
    )


def test_a_pretrained_head_keeps_its_rows_whatever_the_order_of_the_labels(tmp_path):
    trained = an_encoder(auto=Classifier, id2label={0: "W12", 1: "w10", 2: "w11"})
    recipe = load(tmp_path, trained)
    assert recipe.classes == ["w12", "w10", "w11"]
    assert torch.equal(recipe.model.classifier.weight, trained.classifier.weight)


def test_a_new_head_begins_by_recognizing_the_names_of_its_labels(tmp_path):
    labels = [f"w{n}" for n in range(10, 20)]
    recipe = load(tmp_path, an_encoder(), labels=labels)
    logits = recipe.model(**recipe.tokenizer(labels, return_tensors="pt")).logits
    assert (logits.argmax(dim=1) == torch.arange(10)).sum() >= 8


def test_lora_trains_every_layer_that_the_base_lacks_and_in_float32(tmp_path):
    base = an_encoder(auto=transformers.AutoModelForMaskedLM)  # without a pooler
    recipe = load(tmp_path, base, rank=2, bf16=True)
    trained = {name: one for name, one in recipe.model.named_parameters() if one.requires_grad}
    whole = {name.split(".modules_to_save")[0] for name in trained if "lora_" not in name}
    assert whole == {"base_model.model.classifier", "base_model.model.bert.pooler"}
    assert {one.dtype for one in trained.values()} == {torch.float32}


@pytest.mark.parametrize("kind", ["xlnet", "t5"])
def test_a_model_that_would_be_trained_on_something_else_is_refused(tmp_path, kind):
    sizes = {"vocab_size": 100, "d_model": 16, "initializer_range": 0.3}
    sizes |= {"n_layer": 1, "n_head": 2} if kind == "xlnet" else {"num_layers": 1}
    base = transformers.AutoModel.from_config(transformers.AutoConfig.for_model(kind, **sizes))
    with pytest.raises(ContractError, match="padding" if kind == "xlnet" else "encoder-decoder"):
        load(tmp_path, base)


@pytest.mark.promise
def test_a_failed_check_lists_the_unknown_labels_for_the_owner(site):
    site.begin()
    site.write("train", [("w5", ["secret"])] * 3)
    site.patch.setenv(TRIAL_ENV, "1")
    task = site.task()
    (site.exchange.root / task.output).parent.mkdir(parents=True, exist_ok=True)
    with pytest.raises(DataError) as caught:
        site.run(task)
    assert "secret" not in str(caught.value)
    notes = (site.exchange.root / task.output).with_name(TRIAL_DATA_FILE).read_text()
    assert "'secret' (3)" in notes


@pytest.mark.processes
def test_ranks_never_train_on_two_versions_of_a_growing_file(site, tmp_path):
    site.begin()
    task, read = site.task(), OwnRecords.read_training

    def read_in_turn(records):
        for rank in (0, 1):
            if rank == torch.distributed.get_rank():
                site.write("train", site.rows[: 6 + rank])
                split = read(records)
            torch.distributed.barrier()
        return split

    def train():
        with pytest.raises(TryAgain) as caught:
            site.run(task)
        return torch.tensor(caught.value.reason == "DataChanged")

    site.patch.setattr(OwnRecords, "read_training", read_in_turn)
    assert run_on_two_ranks(train, tmp_path / "ranks")


def count_extracted(site):
    """A list that gets the number of records of each call of the frozen encoder's `extract`."""
    extract, encode, sizes = FeatureExtractor.extract, FeatureExtractor._encode, []

    def note(extractor, records):
        sizes.append(len(records))
        return extract(extractor, records)

    def fail_on_one_word(extractor, batch):
        if 77 in batch["input_ids"]:
            raise MemoryError
        return encode(extractor, batch)

    site.patch.setattr(FeatureExtractor, "extract", note)
    site.patch.setattr(FeatureExtractor, "_encode", fail_on_one_word)
    return sizes


def test_the_features_of_a_table_in_pieces_follow_a_change_in_any_file(site):
    site.begin("--freeze-base", "--files=visits.jsonl")
    site.patch.setattr(pieces, "PIECE_BYTES", 100)
    for attempt in (1, 2):
        site.write("visits", make_rows(4, LABELS, seed=attempt))
        site.run(pieced := site.task(attempt=attempt))
    shutil.rmtree(site.federation.scratch)
    site.patch.setattr(pieces, "PIECE_BYTES", 10**6)
    site.run(whole := site.task(attempt=3))
    assert site.update(pieced).tolist() == site.update(whole).tolist()


def test_a_frozen_base_sees_each_record_once_and_only_the_head_is_sent(site):
    site.begin("--freeze-base")
    sizes, (first, second) = count_extracted(site), (site.task(n, epochs=3) for n in (1, 2))
    site.run(first)
    site.run(second)
    assert sizes.count(len(site.rows)) == 1
    assert site.update(second).size == 32 + 3 * 32 + 3
    assert site.update(second).any()


def test_a_frozen_head_leaves_a_label_alone_that_it_never_confuses(tmp_path):
    recipe = load_frozen(tmp_path)
    head, loop = recipe.model.linear, OrdinaryLoop(ModelRunner(recipe))
    head.bias.data = torch.tensor([0.0, 0.0, -12.0])
    torch.nn.functional.cross_entropy(head.bias, torch.tensor(0)).backward()
    loop.optimizer.step()
    assert head.bias[0] > 500 * abs(head.bias[2] + 12)


def load_frozen(folder, kind="bert", *, bf16=False):
    save_base(folder, an_encoder(kind, initializer_range=0.1))
    words = f"--labels={json.dumps(LABELS)}", "--freeze-base"
    return build_recipe(FrozenTextClassification, folder, *words, bf16=bf16)


@pytest.mark.parametrize("kind", ["bert", "roberta", "mpnet", "llama"])
def test_a_frozen_encoder_computes_in_the_precision_of_its_device(tmp_path, kind):
    exact, narrow = (load_frozen(tmp_path, kind, bf16=bf16) for bf16 in (False, True))
    records = [{"input_ids": list(range(4, 4 + length))} for length in (3, 25, 9)]
    expected, found = (one.extractor.extract(records) for one in (exact, narrow))
    assert found.dtype == np.float32
    assert 1e-4 < np.linalg.norm(found - expected, axis=1).max() < 0.02
    assert narrow.model.export_texts == exact.model.export_texts


def test_a_long_text_pads_no_short_ones_and_the_head_needs_one_pass(tmp_path):
    recipe, shapes = load_frozen(tmp_path), []
    embedding = recipe._base.get_input_embeddings()
    embedding.register_forward_pre_hook(lambda _, given: shapes.append(given[0].shape))
    records = [{"input_ids": [5] * length, "labels": [0]} for length in [4] * 20 + [30]]
    batch = pad_records(recipe.scorer.prepare_cases(records))
    assert shapes == [(1, 30), (20, 4)]
    assert len(ModelRunner(recipe).split(batch, training=True)) == 1


def test_cached_features_of_another_precision_are_not_used(site):
    site.begin("--freeze-base")
    sizes, updates = count_extracted(site), []
    for attempt, bf16 in enumerate([False, True, False], 1):
        site.patch.setattr(script, "has_fast_bf16", lambda bf16=bf16: bf16)
        site.run(task := site.task(1, attempt))
        updates.append(site.update(task).tolist())
    assert updates[0] == updates[2] != updates[1]
    assert sizes.count(len(site.rows)) == 2


@pytest.mark.parametrize(("given", "dtype"), [(None, "bfloat16"), (BUDGET, "float32")])
def test_the_log_names_the_precision_of_the_features(site, capfd, given, dtype):
    site.patch.setattr(budget, "draw_noise", lambda _: 4.0)
    site.patch.setattr(script, "has_fast_bf16", lambda: True)
    site.begin("--freeze-base", "--one-record-per-patient")
    site.write("train", make_rows(PATIENTS, LABELS, seed=3))
    capfd.readouterr()
    site.run(replace(site.task(steps=1, batchSize=BATCH), budget=given, unit="Samples"))
    assert list(site.federation.scratch.rglob(f"*.{dtype}.features"))
    assert f"computing in {dtype} " in "".join(capfd.readouterr())


def test_a_head_can_be_sealed_and_training_leaves_its_center_alone(site):
    site.begin("--freeze-base")
    schema = Schema.from_json((site.exchange.root / "global/0/1/schema.json").read_text())
    assert find_unsealable(schema) is None
    site.run(task := site.task())
    assert not site.update(task)[:32].any()  # `center` is the first tensor by name


@pytest.mark.promise
@pytest.mark.parametrize("words", [("--freeze-base", "--multi-label"), ("--lora",)])
def test_with_a_budget_one_more_person_moves_a_step_by_at_most_the_clipping_norm(site, words):
    site.patch.setattr(budget, "draw_noise", lambda _: 4.0)
    site.begin(*words, "--one-record-per-patient")
    count_extracted(site)
    sums, rows = [], make_rows(PATIENTS, LABELS, seed=3)
    for attempt, more in enumerate([[], [("w50 " * 40, ["w11"])], [("w77", ["w11"])]], 1):
        site.write("train", rows + more)
        task = replace(
            site.task(1, attempt, steps=1, batchSize=BATCH), budget=BUDGET, unit="Samples"
        )
        with watch_steps(site.patch) as steps:
            site.run(task)
        sums.append(steps[0][0])
    assert 0.1 * CLIP < (sums[1] - sums[0]).norm() <= CLIP * (1 + 1e-4)
    if "--freeze-base" in words:  # The pass of the last record fails, and only its owner is told.
        assert torch.allclose(sums[2], sums[0], atol=1e-5)
        (log,) = site.federation.scratch.rglob("data.log")
        assert "failed and counted as zero: 1" in log.read_text()


def test_features_are_computed_again_for_another_base_model(site):
    site.begin("--freeze-base")
    stored = site.exchange.root / site.exchange.model.path / "manifest.json"
    # An imported head names no base model, so nothing else notices the change.
    stored.write_text(replace(Manifest.from_json(stored.read_text()), base_model=None).to_json())
    site.run(site.task(1))
    save_base(site.base, an_encoder(initializer_range=0.1))
    sizes = count_extracted(site)
    site.run(site.task(2))
    assert len(site.rows) in sizes


@pytest.mark.processes
@pytest.mark.parametrize(
    ("words", "parameters"),
    [
        (("--freeze-base",), {}),
        (("--lora", "--multi-label"), {"fsdp": True, "gradientCheckpointing": True}),
        ((), {}),
        ((), {"fsdp": True}),
    ],
    ids=str,
)
@for_release  # test_sft.py shows the same for the trainer that all recipes share
def test_two_ranks_take_the_same_steps_as_one(site, tmp_path, words, parameters):
    site.begin(*words)
    # Two of the steps have a single record, so that one rank has none.
    one, two = (site.task(1, attempt, epochs=2, **parameters) for attempt in (1, 2))

    def train():
        site.run(two)
        torch.distributed.barrier()
        return torch.from_numpy(site.update(two))

    run_on_two_ranks(train, tmp_path / "ranks")
    site.run(one)
    alone, shared = (site.exchange.receipt(task).metrics["loss"] for task in (one, two))
    assert math.isclose(shared, alone, rel_tol=1e-5)
    # Adam turns the rounding of a gradient that should be zero, as for the keys' bias, into a step.
    assert np.median(np.abs(site.update(two) - site.update(one))) < 1e-6
    assert distance(site.update(two), site.update(one)) < 0.1
