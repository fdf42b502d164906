"""Without `maxLength`, SFT keeps whole conversations, and short records cost nothing more."""

import json

import pytest
import torch

from fedtrain.contract import WHOLE_LENGTH
from fedtrain.errors import DataError
from fedtrain.recipes.data import IGNORED, DataOptions
from fedtrain.recipes.sft.pieces import Pieces
from fedtrain.recipes.training.batches import pad_records, split_batch
from fedtrain.recipes.training.long_rows import _CutRecords
from tests.support.recipes.encoder_decoder import save_base
from tests.support.recipes.long_records import watch_passes, write_answers
from tests.support.recipes.records import prepare
from tests.support.recipes.sft import Site, a_tokenizer, distance

X = IGNORED


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def read(folder, **options):
    lines = []
    given = DataOptions(files=("train.jsonl",), **{"max_length": 50, "keeps_whole": True} | options)
    records, _ = prepare(folder, given, a_tokenizer(), folder / "cache", log=lines.append)
    return records, "\n".join(lines)


@pytest.mark.parametrize(("long", "total"), [(1, 4), (3, 100)])
def test_a_few_long_records_are_cut_and_counted(tmp_path, long, total):
    write_answers(tmp_path, [60] * long + [5] * (total - long))
    records, log = read(tmp_path)
    assert len(records) == total
    assert f"cut {long} at maxLength 50" in log


@pytest.mark.parametrize(
    "allowed", [{"keeps_whole": False}, {"private": True, "one_record_per_patient": True}]
)
def test_more_fail_unless_the_length_was_chosen_or_there_is_a_budget(tmp_path, allowed):
    write_answers(tmp_path, [60] * 4 + [5] * 96)
    with pytest.raises(DataError, match=r"4 of 100 records .* set recipe\.maxLength: 50"):
        read(tmp_path)
    assert len(read(tmp_path, **allowed)[0]) == 100


def test_plain_text_keeps_its_usual_windows(tmp_path):
    (tmp_path / "train.jsonl").write_text(json.dumps({"text": "w5 " * 2500}))
    records, _ = read(tmp_path, max_length=8192)
    assert [len(records[at]["input_ids"]) for at in range(len(records))] == [1024, 1024, 455]


@pytest.mark.parametrize(
    ("answers", "rows"), [((), [1, 1, 3]), ((2, 2, 2, 9, 2), [1, 1, 1, 1, 1])], ids=["ids", "pairs"]
)
def test_a_long_row_is_not_padded_together_with_others(answers, rows):
    batch = pad_records({"input_ids": [1] * n, "labels": [1] * n} for n in (9, 7, 6, 3, 3))
    parts = split_batch(batch, size=4, tokens=99, answers=answers, widest=6)
    assert [len(part["input_ids"]) for part in parts] == rows


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ([X, 2, 3, 4, 5, 6], ([1, 2, 3, 4], [X, 2, 3, 4])),
        ([X, 2, X, X, X, 6], ([1, 2], [X, 2])),  # The second prompt may have an image.
        ([X, X, X, X, X, 6], ([0, 0], [X, X])),
    ],
)
def test_a_row_that_is_cut_for_memory_ends_with_a_learned_token(labels, expected):
    record = {"input_ids": [7, 8, 1, 2, 3, 4, 5, 6], "labels": [X, 8, *labels], "lengths": [2, 6]}
    cut, (ids, kept) = _CutRecords([record], 4, False)[0], expected
    assert cut == {"input_ids": [7, 8, *ids], "labels": [X, 8, *kept], "lengths": [2, len(ids)]}


@pytest.mark.thorough
def test_a_cpu_saves_memory_only_on_the_long_record_and_learns_all_of_it(site):
    write_answers(site.data, [1200, 30, 20, 10])
    site.begin("--lora", "--micro-batch-size=4")
    chosen = site.task(1, 1, steps=1, batchSize=4, maxLength=2048)
    default = site.task(1, 2, steps=1, batchSize=4, maxLength=WHOLE_LENGTH)
    site.run(chosen)
    passes, pieced, score = watch_passes(site.patch), [], Pieces.score

    def watch(pieces, model, batch):
        pieced.append(batch["input_ids"].shape)
        return score(pieces, model, batch)

    site.patch.setattr(Pieces, "score", watch)
    site.run(default)
    assert passes == [((1, 1206), True), ((1, 73), False)]  # The short ones share their prefix.
    assert pieced == [torch.Size([1, 1206])]
    assert distance(site.update(default), site.update(chosen)) < 1e-3


@pytest.mark.thorough
def test_a_model_that_states_no_context_reads_longer_records_only_if_asked(site):
    save_base("t5", site.base)
    write_answers(site.data, [1100, 30, 20, 10])
    site.begin("--lora")
    passes = watch_passes(site.patch, name="labels")
    site.run(site.task(1, 1, maxLength=WHOLE_LENGTH))
    assert max(shape[1] for shape, _ in passes) == 1024
    site.run(site.task(1, 2, maxLength=8192))
    assert max(shape[1] for shape, _ in passes) == 1101
