"""Which rows `fedtrain predict` reads and how it writes them, for which no model is needed."""

import json

import openpyxl
import pytest

from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.prediction import rows
from tests.support.recipes.parts import a_reader

EMPTY, HEADER = "the row is empty", "the row repeats the header"


def read(path):
    """Each row's text, or the reason why it has none."""
    options = DataOptions(files=())
    reader = a_reader("TextClassification", options, labels=["a", "b"])
    records = list(rows.read_rows(path, reader, rows.InputColumns(reader), []))
    assert all(record.whole for record in records)
    values = (record.values for record in records)
    return [str(one) if isinstance(one, UnusableRecord) else one["text"] for one in values]


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("id,text\n1,x\ntext,label\n3,y\n", ["x", "label", "y"]),
        ("id,text\n1,x\n2,a;text;label\n3,y\n", ["x", "a;text;label", "y"]),
        ("Text,\ntext,label\nx,a\n", ["x"]),
    ],
)
def test_a_later_row_replaces_a_title_but_not_a_header(tmp_path, content, expected):
    (path := tmp_path / "a.csv").write_text(content)
    assert read(path) == expected


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
@pytest.mark.parametrize("width", [1, 2])
def test_every_row_up_to_the_last_filled_one_keeps_its_place(tmp_path, suffix, width):
    texts = ["text", "", "x", "", "", "Text", "y", ""]
    table = [[text, "id" if text else ""][:width] for text in texts]
    path = tmp_path / f"a.{suffix}"
    if suffix == "csv":
        path.write_text("".join(",".join(row) + "\n" for row in table))
    else:
        book = openpyxl.Workbook()
        for row in table:
            book.active.append(row)
        book.save(path)
    assert read(path) == [EMPTY, "x", EMPTY, EMPTY, HEADER, "y"]


def test_a_task_of_label_studio_needs_no_annotations(tmp_path):
    tasks = [{"id": 1, "data": {"text": "x"}}, {"id": 2, "data": {"text": "y"}, "annotations": []}]
    (path := tmp_path / "a.json").write_text(json.dumps(tasks))
    assert read(path) == ["x", "y"]
    path.write_text(json.dumps([{"text": "x", "data": {"text": "y"}}]))
    assert read(path) == ["x"]


def read_notes(path, content):
    path.write_text(content)
    reader, notes = a_reader("TextClassification", DataOptions(files=()), labels=["a", "b"]), []
    list(rows.read_rows(path, reader, rows.InputColumns(reader), notes))
    return notes


@pytest.mark.parametrize(
    ("name", "content", "flag"),
    [
        ("a.tsv", "x\ta\ny\tb\n", "--header"),
        ("a.json", '{"data": [{"notes": [{"text": "x"}]}]}', "--each"),
    ],
)
def test_a_layout_that_only_init_reads_is_explained(tmp_path, name, content, flag):
    with pytest.raises(DataError, match=flag):
        read_notes(tmp_path / name, content)


def test_lines_that_get_a_single_prediction_cause_a_warning(tmp_path):
    [note] = read_notes(tmp_path / "a.txt", "x@a\ny@b\n")
    assert note.is_warning
    assert read_notes(tmp_path / "b.txt", "x\n") == []
