"""The owner is warned of test records that the model is trained on, and a split knows its files."""

import json

import pytest
from blake3 import blake3

from fedtrain.contract import DATA_LOG, SCRATCH_ENV, DataFile, find_facts
from fedtrain.recipes.data import DataOptions, copies, pieces, prepare_splits
from fedtrain.recipes.training.private_data import prepare_privately
from tests.support.recipes.parts import an_sft_encoder
from tests.support.recipes.records import get_tokenizer
from tests.support.sites.privacy_limits import BUDGET, offer

FILES = {"files": ("train.jsonl",), "test_files": ("test.jsonl",)}
BY_PERSON = {"columns": {"patient": "mrn"}}


def write(file, numbers):
    rows = ({"text": f"visit {n}", "mrn": f"{file.stem}{at}"} for at, n in enumerate(numbers))
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))


def list_arguments(folder, **options):
    options = DataOptions(max_length=32, **options)
    return folder, options, an_sft_encoder(get_tokenizer(), options), folder / ".cache"


def find_copies(folder, **options):
    lines = []
    prepare_splits(*list_arguments(folder, **options), log=lines.append, workers=1)
    return [line for line in lines if "text of a training record" in line]


@pytest.mark.parametrize("options", [{}, BY_PERSON], ids=["in pieces", "by person"])
@pytest.mark.parametrize(("count", "warnings"), [(100, 1), (4, 1), (2, 0)])
def test_copies_are_counted_also_from_the_cache(tmp_path, monkeypatch, options, count, warnings):
    monkeypatch.setattr(pieces, "PIECE_BYTES", 2000)
    monkeypatch.setattr(copies, "_BLOCK_BYTES", 80)
    write(tmp_path / "train.jsonl", range(100))
    write(tmp_path / "test.jsonl", range(100 - count, 200 - count))
    for _ in range(2):
        (line,) = find_copies(tmp_path, **FILES, **options)
        assert f"recipe.data.testFiles: {count} of 100 test records" in line
        assert find_facts(line).warnings == warnings
    write(tmp_path / "train.jsonl", range(200, 300))
    assert find_copies(tmp_path, **FILES, **options) == []


def test_a_large_test_set_is_checked_in_part_and_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr(copies, "MAX_CHECKED", 10)
    write(tmp_path / "train.jsonl", range(30))
    write(tmp_path / "test.jsonl", range(30))
    assert "10 of the first 10 test records" in find_copies(tmp_path, **FILES)[0]


def test_holding_out_by_person_can_separate_copies(tmp_path):
    write(tmp_path / "train.jsonl", [*range(10)] * 10)
    options = {"files": ("train.jsonl",), "hold_out": 0.2}
    assert find_copies(tmp_path, **options) == []
    (line,) = find_copies(tmp_path, **options, **BY_PERSON)
    assert line.startswith("warning: recipe.data.holdOut")


@pytest.mark.promise
def test_with_a_budget_copies_change_only_the_owners_log(tmp_path, monkeypatch, capfd):
    monkeypatch.setenv(SCRATCH_ENV, str(tmp_path / "scratch"))
    task, printed, told = offer(budget=BUDGET, round=1).task, [], []
    write(tmp_path / "train.jsonl", range(20))
    for tests in (range(20, 40), range(20)):
        write(tmp_path / "test.jsonl", tests)
        arguments = list_arguments(tmp_path, **FILES, **BY_PERSON, private=True, for_owner=True)
        capfd.readouterr()
        assert [len(split.records) for split in prepare_privately(task, *arguments)] == [20, 20]
        printed.append(capfd.readouterr())
        told.append("20 of 20 test records" in next(tmp_path.rglob(DATA_LOG)).read_text())
    assert printed[0] == printed[1]
    assert told == [False, True]


def test_the_training_split_lists_its_files_without_the_test_files(tmp_path):
    write(tmp_path / "train.jsonl", range(20))
    write(tmp_path / "test.jsonl", range(20, 30))
    content = (tmp_path / "train.jsonl").read_bytes()
    digest = f"blake3:{blake3(content).hexdigest()[:32]}"
    for _ in range(2):
        arguments = list_arguments(tmp_path, files=("*.jsonl",), test_files=("test.jsonl",))
        files = prepare_splits(*arguments)[0].files
        assert files.listed == (DataFile(name="train.jsonl", size=len(content), digest=digest),)
