"""The log says which columns are used, and a prompt or text may consist of several."""

import json
from dataclasses import replace

import pyarrow
import pyarrow.parquet
import pytest

from fedtrain.contract import TRIAL_DATA_FILE, TRIAL_ENV
from fedtrain.errors import DataError
from tests.support.privacy.hospital import BUDGET
from tests.support.recipes.records import decode, load
from tests.support.recipes.sft import Site

pytestmark = pytest.mark.thorough

PRIVATE = {"private": True, "one_record_per_patient": True}
DOLLY = {"prompt": "instruction", "completion": "response"}
RECORDS = [
    {"instruction": "Why?", "context": "", "Title": "", "response": "a"},
    {"instruction": "Who?", "context": "Ann came.", "Title": "News", "response": "b"},
]


@pytest.fixture(params=["a.csv", "a.jsonl", "a.parquet"])
def dolly(tmp_path, request):
    path = tmp_path / request.param
    if path.suffix == ".csv":
        path.write_text("\n".join(map(",".join, [RECORDS[0], *(r.values() for r in RECORDS)])))
    elif path.suffix == ".jsonl":  # An export may leave out empty values.
        path.write_text("\n".join(json.dumps({k: v for k, v in r.items() if v}) for r in RECORDS))
    else:
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(RECORDS), path)
    return path.name


def test_the_log_names_used_columns_and_points_to_a_passage_that_is_not(tmp_path, capsys, dolly):
    load(tmp_path, dolly, columns=DOLLY)
    log = capsys.readouterr().err
    assert "used: prompt=instruction, completion=response; not used: context and 1 more" in log
    assert "recipe.data.columns.context" in log


@pytest.mark.parametrize("options", [{}, PRIVATE])
def test_context_follows_the_prompt_in_the_order_given(tmp_path, capsys, dolly, options):
    train, _ = load(tmp_path, dolly, columns=DOLLY, context=("title", "context"), **options)
    assert [text for text, _ in decode(train)] == [
        "Why?\na<eos>",
        "Who?\n\nNews\n\nAnn came.\nb<eos>",
    ]
    assert "context=title, context=context\n" in capsys.readouterr().err


def test_a_context_column_that_no_record_has_is_an_error(tmp_path, dolly):
    with pytest.raises(DataError, match="pasage") as raised:
        load(tmp_path, dolly, columns=DOLLY, context=("pasage",))
    assert raised.value.reason == "ColumnMissing"


@pytest.mark.promise
def test_with_a_budget_the_owner_learns_that_no_json_record_has_the_context(tmp_path, capsys):
    train, _ = load(tmp_path, "a.jsonl", '{"text": "a"}', context=("pasage",), **PRIVATE)
    assert len(train) == 1
    assert "no record has the column pasage" in capsys.readouterr().err


def test_alpaca_with_named_columns_gives_the_same_tokens_as_without(tmp_path):
    content = "instruction,input,output\nArea?,3 4 5,6\nHello,,Hi\n"
    usual = list(load(tmp_path, "a.csv", content)[0])
    columns = {"prompt": "instruction", "completion": "output"}
    assert list(load(tmp_path, "a.csv", columns=columns, context=("input",))[0]) == usual
    assert list(load(tmp_path, "a.csv", context=("input",))[0]) == usual


def test_a_dot_names_a_nested_value_and_context_may_be_a_list(tmp_path, capsys):
    record = {"id": 1, "data": {"Text": "a", "meta": {"parts": ["b", "c"]}, "label": "x"}}
    options = {"columns": {"text": "data.text"}, "context": ("data.meta.parts",)}
    train, _ = load(tmp_path, "a.json", json.dumps([record]), for_owner=True, **options)
    assert decode(train) == [("a\n\nb\n\nc<eos>",) * 2]
    assert 'not used: "id", "data.label"' in capsys.readouterr().err


@pytest.mark.parametrize("column", ["category", "Label"])
def test_a_table_with_labels_is_learned_as_plain_text_only_with_a_warning(tmp_path, capsys, column):
    """It is no error, so that a training that began with an earlier version can resume."""
    train, _ = load(tmp_path, "a.csv", f"text,{column}\nchest pain,cardiology\n")
    assert decode(train) == [("chest pain<eos>",) * 2]
    log = capsys.readouterr().err
    assert all(part in log for part in ("warning", column.lower(), "TextClassification"))
    load(tmp_path, "a.csv", columns={"text": "text"})
    assert "warning" not in capsys.readouterr().err


def test_a_column_that_becomes_the_system_prompt_is_mentioned(tmp_path, capsys):
    load(tmp_path, "a.csv", "prompt,completion,system\na,b,cardiovascular\n")
    assert "column system is the system prompt" in capsys.readouterr().err
    load(tmp_path, "a.csv", columns={"prompt": "prompt"})
    assert "completion; not used: system\n" in capsys.readouterr().err


@pytest.mark.promise
def test_only_the_owner_sees_names_that_come_from_the_file(tmp_path, capsys):
    """Without a header, a row passes for one if it has a value that `columns` names."""
    content, columns = "Erika \x1b[2J,flu\nMax,cold\n", {"text": "flu"}
    load(tmp_path, "a.csv", content, columns=columns, for_owner=True)
    assert 'not used: "Erika \\x1b[2J"' in capsys.readouterr().err
    load(tmp_path, "a.csv", columns=columns)
    log = capsys.readouterr().err
    assert "not used: 1 column" in log
    assert "erika" not in log.lower()


@pytest.mark.parametrize("task_kind", ["ordinary", "check", "budget"])
def test_a_task_reads_its_context_and_logs_no_name_from_the_file(
    tmp_path, monkeypatch, capfd, task_kind
):
    site = Site(tmp_path, monkeypatch)
    site.begin("--lora", "--column=context=b", "--column=context=a", "--one-record-per-patient")
    row = {"prompt": "w5", "a": "w6", "b": "w7", "Erika": "", "completion": "w8"}
    (site.data / "test.jsonl").write_text(json.dumps(row))
    task = site.exchange.evaluate()
    if task_kind == "check":
        monkeypatch.setenv(TRIAL_ENV, "1")
        (site.exchange.root / task.output).parent.mkdir(parents=True, exist_ok=True)
    site.run(replace(task, budget=BUDGET) if task_kind == "budget" else task)
    log = "".join(capfd.readouterr())
    assert "erika" not in log.lower()
    assert ("context=b, context=a; not used: 1 column" in log) == (task_kind == "ordinary")
    if task_kind == "check":
        details = (site.exchange.root / task.output).with_name(TRIAL_DATA_FILE).read_text()
        assert 'not used: "erika"' in details
        assert "w5 w7 w6" in details
    elif task_kind == "budget":
        assert "columns used" not in log
        (local,) = site.federation.scratch.rglob("data.log")
        assert 'not used: "erika"' in local.read_text()


def test_rows_above_the_header_are_mentioned(tmp_path, capsys):
    load(tmp_path, "a.csv", "SECRET\n\ntext\na\n")
    log = capsys.readouterr().err
    assert "a.csv, line 3 is the header" in log
    assert "SECRET" not in log
