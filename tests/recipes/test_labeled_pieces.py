"""Tables with labels or people are read in pieces too, with the result of a single pass."""

import json
import os
import pickle
import random

import pytest

from fedtrain.errors import DataError, TryAgain
from fedtrain.recipes.data import DataOptions, pieces, preparation, prepare_splits
from fedtrain.recipes.data.tokenizing import TokenizePass
from tests.support.recipes.parts import a_label_encoder, a_tag_encoder, an_sft_encoder
from tests.support.recipes.records import get_tokenizer

pytestmark = pytest.mark.thorough

LABELS = ["flu", "cold", "gout"]
ENCODERS = {
    "SFT": lambda options: an_sft_encoder(get_tokenizer(), options),
    "texts": lambda options: a_label_encoder(get_tokenizer(), options, LABELS),
    "entities": lambda options: a_tag_encoder(get_tokenizer(), options, LABELS),
}


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_BYTES", 1000)


@pytest.fixture
def encoded(monkeypatch):
    """The records that this process has begun to tokenize."""
    seen, encode = [], TokenizePass._encode
    monkeypatch.setattr(
        TokenizePass, "_encode", lambda self, *given: seen.append(given[0]) or encode(self, *given)
    )
    return seen


def append(file, recipe="texts", *, count=60, person="mrn", **fixed):
    """Texts and people recur, an id has two spellings, and some texts need several windows."""
    chance = random.Random(file.name)
    with file.open("a") as out:
        for _ in range(count):
            visit = chance.randrange(90)
            row = {"text": f"visit {visit}" + " again" * (visit % 7)}
            row["label"] = chance.choice(LABELS[:2])
            row[person] = chance.choice(["", "0"]) + str(chance.randrange(40))
            row |= fixed
            if recipe == "entities":
                row["label"] = [[0, 5, row["label"]]]
            out.write(json.dumps(row) + "\n")


def read(folder, recipe="texts", *, cache="cache", workers=1, lines=None, **more):
    """The records and people of both splits, and the log."""
    chosen = {"columns": {"patient": "mrn"}, "hold_out": 0.3, "for_owner": True} | more
    options = DataOptions(files=("*.jsonl",), max_length=32, **chosen)
    lines = [] if lines is None else lines
    encoder = ENCODERS[recipe](options)
    splits = prepare_splits(
        folder, options, encoder, folder / cache, log=lines.append, workers=workers
    )
    copies = [pickle.loads(pickle.dumps(split.records)) for split in splits]
    return [(list(records), records.list_patients().tolist()) for records in copies], lines


def read_whole(folder, *given, **more):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TokenizePass, "needs_single_pass", True)
        return read(folder, *given, cache="whole", **more)


def count_pieces(folder):
    return len(list((folder / "cache").rglob("kept.values")))


@pytest.mark.processes
@pytest.mark.parametrize("recipe", ENCODERS)
def test_neither_pieces_nor_workers_change_the_records_the_people_or_the_log(tmp_path, recipe):
    # A skipped record must not give its person a number.
    append(tmp_path / "a.jsonl", recipe, count=1, text="", mrn="39")
    append(tmp_path / "b.jsonl", recipe, count=1, label="xyz")
    append(tmp_path / "c.jsonl", recipe, count=1, mrn="")
    for name, count in {"a": 50, "b": 2, "c": 2, "d": 40}.items():
        append(tmp_path / f"{name}.jsonl", recipe, count=count)
    splits, lines = read(tmp_path, recipe, workers=2)
    assert count_pieces(tmp_path) > 6
    assert (splits, lines) == read_whole(tmp_path, recipe)
    assert any("with different labels" in line for line in lines) == (recipe != "SFT")


def test_only_some_files_may_have_a_column_called_patient(tmp_path):
    for name, person in {"a": "patient", "b": "ward", "c": "patient"}.items():
        append(tmp_path / f"{name}.jsonl", count=30, person=person)
    assert read(tmp_path, columns={}) == read_whole(tmp_path, columns={})


@pytest.mark.parametrize("odd", [{"label": "xyz"}, {"label": "gout", "text": ""}])
def test_a_lost_label_is_noticed_across_pieces(tmp_path, odd):
    for _ in range(2):
        append(tmp_path / "a.jsonl", count=1, **odd)
        append(tmp_path / "a.jsonl", count=30)
    with pytest.raises(DataError) as pieced:
        read(tmp_path)
    with pytest.raises(DataError) as whole:
        read_whole(tmp_path)
    assert str(pieced.value) == str(whole.value)


def test_a_label_that_another_piece_uses_is_not_lost(tmp_path):
    append(tmp_path / "a.jsonl", count=1, label="gout")
    append(tmp_path / "a.jsonl")
    append(tmp_path / "a.jsonl", count=1, label="gout", text="")
    assert read(tmp_path) == read_whole(tmp_path)


@pytest.mark.parametrize("recipe", ENCODERS)
def test_an_interruption_keeps_the_finished_pieces(tmp_path, monkeypatch, encoded, recipe):
    append(tmp_path / "a.jsonl", recipe, count=100)
    progress = []

    def interrupt_late(done, _):
        progress.append(done)
        if len(encoded) >= 75:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(pieces, "_REPORT_SECONDS", 0)
        patch.setattr(preparation.tracker, "report", interrupt_late)
        with pytest.raises(KeyboardInterrupt):
            read(tmp_path, recipe)
    assert progress[:4] == [0, 1, 2, 3]
    resumed = read(tmp_path, recipe)
    assert len(encoded) == 100
    assert resumed == read_whole(tmp_path, recipe)


def test_a_new_file_renumbers_people_without_tokenizing_the_others(tmp_path, monkeypatch, encoded):
    for name in "ba":
        append(tmp_path / f"{name}.jsonl", count=30)
        read(tmp_path)
    assert len(encoded) == 60
    expected = read_whole(tmp_path)
    monkeypatch.delattr(TokenizePass, "read")  # A later start parses nothing.
    assert read(tmp_path) == expected


@pytest.mark.promise
def test_the_cache_does_not_depend_on_the_ids(tmp_path):
    def list_contents(prefix):
        folder = tmp_path / prefix
        folder.mkdir()
        for number in (1, 2, 1):
            append(folder / "a.jsonl", count=15, mrn=f"{prefix}{number}")
        read(folder, hold_out=1e-9)
        files = (file for file in folder.glob("cache/files/*/**/*") if file.is_file())
        return sorted(file.read_bytes() for file in files)

    assert list_contents("x") == list_contents("y") != []


@pytest.mark.promise
@pytest.mark.parametrize("option", ["private", "one_record_per_patient"])
def test_a_budget_and_people_without_ids_keep_the_single_pass(tmp_path, option):
    append(tmp_path / "a.jsonl")
    read(tmp_path, **{option: True})
    assert count_pieces(tmp_path) == 1


@pytest.mark.parametrize("step", ["write", "read_person"])
def test_a_file_that_grows_during_the_reading_is_read_again(tmp_path, monkeypatch, step):
    append(file := tmp_path / "a.jsonl")
    if step == "read_person":  # Only the numbering of people is left to do.
        read(tmp_path)
        (numbers,) = tmp_path.rglob("people")
        numbers.rename(numbers.with_suffix(".partial"))
    work = getattr(TokenizePass, step)

    def grow_first(*given):
        append(file, count=1)
        return work(*given)

    with monkeypatch.context() as patch:
        patch.setattr(TokenizePass, step, grow_first)
        with pytest.raises(TryAgain) as caught:
            read(tmp_path)
    assert caught.value.reason == "DataChanged"
    assert read(tmp_path) == read_whole(tmp_path)


def test_a_size_is_never_noted_with_the_digest_of_a_longer_file(tmp_path, monkeypatch):
    append(file := tmp_path / "a.jsonl")
    read(tmp_path)  # Another process has already seen the longer file.
    content, hash_files = file.read_bytes(), preparation.hash_files
    os.truncate(file, content.index(b"\n", 2000) + 1)

    def grow_first(*given):
        file.write_bytes(content)
        return hash_files(*given)

    monkeypatch.setattr(preparation, "hash_files", grow_first)
    with pytest.raises(TryAgain):
        read(tmp_path)
