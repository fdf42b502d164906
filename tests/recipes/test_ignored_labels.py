"""SFT refuses a file whose labels it would never see, or would learn as numbers."""

import json

import pytest

from fedtrain import contract
from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from tests.support.recipes.class_labels import class_label, write_parquet
from tests.support.recipes.records import prepare
from tests.support.recipes.sft import Site, a_tokenizer

PRIVATE = {"private": True, "one_record_per_patient": True}
FILES = {"a.csv": "text,Label\nw5 w6,w7\n", "a.jsonl": '{"text": "w5 w6", "label": "w7"}\n'}


def read(folder, name, **options):
    given = DataOptions(files=(name,), checks_labels=True, **options)
    return prepare(folder, given, a_tokenizer(), folder / "cache")[0]


@pytest.mark.parametrize("name", FILES)
def test_text_with_a_label_is_refused_unless_the_columns_are_named(tmp_path, name):
    (tmp_path / name).write_text(FILES[name])
    with pytest.raises(DataError, match="never sees column label"):
        read(tmp_path, name)
    assert read(tmp_path, name, columns={"text": "text"})[0]["input_ids"] == [5, 6, 2]
    assert read(tmp_path, name, context=("label",))[0]["input_ids"] == [5, 6, 7, 2]


def test_a_column_that_may_describe_the_text_is_not_refused(tmp_path):
    (tmp_path / "a.csv").write_text("text,topic\nw5 w6,w7\n")
    assert len(read(tmp_path, "a.csv")) == 1


@pytest.mark.promise
def test_with_a_budget_only_a_header_decides_on_the_refusal(tmp_path):
    for rows in ("", "w5 w6,w7\n"):
        (tmp_path / "a.csv").write_text(f"text,label\n{rows}")
        with pytest.raises(DataError, match="never sees column label"):
            read(tmp_path, "a.csv", **PRIVATE)
    (tmp_path / "a.jsonl").write_text(FILES["a.jsonl"])
    assert len(read(tmp_path, "a.jsonl", **PRIVATE)) == 1


@pytest.mark.parametrize("options", [{}, PRIVATE])
def test_the_numbers_of_a_class_label_are_refused_but_a_template_gives_its_names(tmp_path, options):
    rows = [{"prompt": "w5", "completion": 1}]
    write_parquet(tmp_path / "a.parquet", rows, completion=class_label("w8", "w9"))
    with pytest.raises(DataError, match=r'templates: \{completion: "\{completion\}"\}'):
        read(tmp_path, "a.parquet", **options)
    named = read(tmp_path, "a.parquet", templates={"completion": "{completion}"}, **options)
    assert named[0]["labels"][-2:] == [9, 2]


@pytest.mark.thorough
def test_the_version_of_the_initial_model_changes_nothing(tmp_path, monkeypatch, request):
    site = Site(tmp_path, monkeypatch)
    request.addfinalizer(site.exchange.stop)
    for name in ("train.jsonl", "test.jsonl"):
        (site.data / name).write_text(FILES["a.jsonl"])
    site.begin()
    with pytest.raises(DataError, match="never sees column label"):
        site.run(site.task())
    file = site.exchange.root / site.exchange.model.path / contract.SCHEMA_FILE
    schema = json.loads(file.read_text())
    schema["history_v1"]["reading"] = 7
    file.write_text(json.dumps(schema))
    with pytest.raises(DataError, match="never sees column label"):
        site.run(site.task(1, 2))
    site.words.append("--column=text=text")
    site.run(task := site.task(1, 3))
    assert site.exchange.receipt(task).steps == 1
