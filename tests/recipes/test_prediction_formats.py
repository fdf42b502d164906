"""`predict` hands on exact cells, and no format lets a spreadsheet run one."""

import csv
import io
import json
import re

import openpyxl
import pytest

from fedoperator.cli.main import main
from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.prediction import output, rows, workbook
from tests.support.recipes.parts import a_reader

HARMLESS = [
    *("-ve", "+1-202-555-0100", "+1 (202) 555-0100", "- cancer", "- flu\n- cold!", "-x7Qa", "007"),
    *("no growth; -ve for nitrite", "f(x); -5", "-1,234.5", "-2e-3", "-5 €", "-1'234.50", "-"),
    *("a@b.c", "one\ntwo", " a ", "#N/A", "a_x0041_ _x000D_", "😀", "TRUE"),
]
FORMULAS = [
    *('=HYPERLINK("a","b")', "+cmd|' /C calc'!A0", "@SUM(A1)", "=$5", "＝1", " =1", '"=1'),
    *("-2+SUM (A1)", "-LOG10(5)", "-1+{1;2}+cmd|x", "－SUM（1）", "+'[a.xlsx]b'!A1", "-'a'#b.A1"),
]


def write(source, out, added="a"):
    reader = a_reader("TextClassification", DataOptions(files=()), labels=["a", "b"])
    records = list(rows.read_rows(source, reader, rows.InputColumns(reader), []))
    layout = output.Layout(records)
    with output.open_output(out, layout, ["prediction"], has_mark=False) as write_record:
        for record in records:
            write_record(record, [added])
    return out


def a_table(folder, table):
    with (path := folder / "new.csv").open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows(table)
    return path


def read(path):
    if path.suffix == ".xlsx":
        sheet = openpyxl.load_workbook(path).active
        assert {cell.data_type for row in sheet for cell in row if cell.value} == {"s"}
        header, *table = sheet.values
        return [dict(zip(header, row, strict=True)) for row in table]
    with path.open(newline="", encoding="utf-8") as file:
        return list(csv.DictReader(file) if path.suffix == ".csv" else map(json.loads, file))


@pytest.mark.parametrize("name", ["a.xlsx", "a.jsonl", "a.csv"])
def test_cells_and_answers_are_read_back_unchanged(tmp_path, capsys, name):
    cells = HARMLESS if name == "a.csv" else HARMLESS + FORMULAS
    source = a_table(tmp_path, [["text", "note"], *(["x", cell] for cell in cells)])
    found = read(write(source, tmp_path / name, "-ve"))
    assert found == [{"text": "x", "note": cell, "prediction": "-ve"} for cell in cells]
    assert "apostrophe" not in capsys.readouterr().err


@pytest.mark.parametrize("formula", FORMULAS)
@pytest.mark.parametrize("before", ["", "a;", "a\t", "a\n", "a\r"])
def test_a_formula_is_escaped_wherever_a_spreadsheet_may_start_a_cell(before, formula):
    assert output.escape_formula(before + formula) == f"{before}'{formula}"


@pytest.mark.parametrize(
    ("row", "escaped"),
    [
        (["-1", "2+cmd|x!A0;"], "'-1"),  # Where semicolons separate cells, 1,2 is a number.
        (["-1", "E1+SUM(A1)"], "'-1"),
        (["x", "a;-1", "2+SUM(A1);"], "a;'-1"),
        (["x", "a,;-1&", "y", "&cmd|x!A0;,"], "a,;'-1&"),  # The CSV's quotes enclose a string.
        (["x", "a;+'b", "y", "c'!A1;"], "a;'+'b"),
        (["-x7Qa", "3 cats (big)"], None),
        (["+1-202-555-0100", "A fee (monthly)"], None),
        (["-5", "12", "fee (monthly)"], None),
        (["x", "-1", "2+SUM(A1)"], None),
        (["x", "- flu\n- cold", "flu (mild)"], None),
    ],
)
def test_a_formula_cannot_run_on_into_the_next_cells(tmp_path, row, escaped):
    source = a_table(tmp_path, [["text", *"bcd"[: len(row) - 1]], row])
    [record] = read(write(source, tmp_path / "a.csv"))
    changed = [new for new, old in zip(record.values(), row, strict=False) if new != old]
    assert changed == ([escaped] if escaped else [])


def test_standard_output_escapes_names_cells_and_answers_and_counts_them(tmp_path, capsys):
    source = a_table(tmp_path, [["text", "@n"], ["x", "=1;=2"]])
    printed = write(source, io.StringIO(), "@SUM(A1)").getvalue()
    assert printed.splitlines() == ["text,'@n,prediction", "x,'=1;'=2,'@SUM(A1)"]
    assert re.search(r": 3;.*\.xlsx or \.jsonl", capsys.readouterr().err)


@pytest.mark.parametrize("name", ["a.xlsx", "a.csv"])
def test_json_records_become_rows_with_their_own_spelling(tmp_path, name):
    records = '{"Text": "x", "N": 1.50, "m": {"A": [1e3]}}\n{"Text": "y", "N": 2, "m": true}\n'
    (source := tmp_path / "new.jsonl").write_text(records)
    assert read(write(source, tmp_path / name)) == [
        {"Text": "x", "N": "1.50", "m": '{"A": [1e3]}', "prediction": "a"},
        {"Text": "y", "N": "2", "m": "true", "prediction": "a"},
    ]


def test_json_lines_keep_columns_that_share_a_name(tmp_path):
    source = a_table(tmp_path, [["text", "n", "n", "n_2"], ["x", "1", "2", "3"]])
    [record] = read(write(source, tmp_path / "a.jsonl"))
    assert record == {"text": "x", "n": "1", "n_3": "2", "n_2": "3", "prediction": "a"}


@pytest.mark.parametrize("answer", ["a" * 32_768, "😀" * 16_384, "\ud800"], ids=range(3))
def test_an_answer_that_excel_cannot_hold_is_refused_but_fits_json_lines(tmp_path, answer):
    source = a_table(tmp_path, [["text"], ["x"]])
    with pytest.raises(DataError, match=r"row 2.*\.jsonl"):
        write(source, tmp_path / "a.xlsx", answer)
    assert list(tmp_path.iterdir()) == [source]
    assert read(write(source, tmp_path / "a.jsonl", answer))[0]["prediction"] == answer


@pytest.mark.parametrize("text", ["a\x0bb", "\x1b_x0041\x01"])
def test_a_workbook_holds_control_characters_as_excel_does(tmp_path, text):
    book = write(a_table(tmp_path, [["text"], [text]]), tmp_path / "a.xlsx")
    assert read(write(book, tmp_path / "a.jsonl"))[0]["text"] == text


def test_a_sheet_holds_the_longest_cell_but_no_row_beyond_the_last(tmp_path):
    source, longest = a_table(tmp_path, [["text"], ["x"]]), "a" * 32_767
    assert read(write(source, tmp_path / "a.xlsx", longest))[0]["prediction"] == longest
    workbook.check_row(1_048_576, ["a"])
    with pytest.raises(DataError, match="row 1,048,577"):
        workbook.check_row(1_048_577, ["a"])


@pytest.mark.parametrize("name", ["a.xlsx", "a.jsonl", "a.csv"])
def test_an_answer_keeps_its_line_ends(tmp_path, name):
    source = a_table(tmp_path, [["text"], ["x"]])
    assert read(write(source, tmp_path / name, "a\r\nb\r"))[0]["prediction"] == "a\r\nb\r"


def test_a_replaced_file_stays_private(tmp_path):
    (out := tmp_path / "a.csv").touch(0o600)
    assert write(a_table(tmp_path, [["text"], ["x"]]), out).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("new.csv --out new.csv", "is the input"),
        ("new.csv --out link.csv", "is the input"),
        ("new.csv --out a.xls", ".xlsx"),
        ("new.csv --out missing/a.csv", "existing folder"),
        ("new.csv --out a.csv --shuffle-images", "omit --out"),
        ("- --out a.csv", "omit --out"),
    ],
)
def test_an_unusable_out_is_refused_at_once(tmp_path, monkeypatch, capsys, words, cause):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "link.csv").symlink_to(a_table(tmp_path, [["text"], ["x"]]))
    assert main(["predict", "model", *words.split()]) == 1
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_cell_keeps_its_line_break_in_a_file_and_on_standard_output(tmp_path, end):
    source = a_table(tmp_path, [["text", "note"], [f"a{end}b", f"c{end}=1"]])
    expected = [{"text": f"a{end}b", "note": f"c{end}'=1", "prediction": "a"}]
    assert read(write(source, tmp_path / "a.csv")) == expected
    printed = write(source, io.StringIO(newline="")).getvalue()
    assert list(csv.DictReader(io.StringIO(printed, newline=""))) == expected


def test_no_cell_moves_the_cursor_of_a_terminal(tmp_path):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

    source = a_table(tmp_path, [["text"], ["a\rb\r\nc"]])
    printed = write(source, Terminal(newline=""), "\x1b[2J").getvalue()
    assert printed == 'text,prediction\r\n"a\\rb\r\nc",\\x1b[2J\r\n'
