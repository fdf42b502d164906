"""With `whole_rows`, a record also carries all of its columns, even if it is unusable."""

import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq

from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.record_types import WholeRow
from tests.support.recipes.parts import read_file


def read(path):
    columns = Columns({}, [(("text",), ())], whole_rows=True)
    return [r.whole for r in read_file(path.parent, path.name, columns, [], private=False)]


def test_a_csv_row_keeps_its_cells_whatever_its_width(tmp_path):
    (path := tmp_path / "a.csv").write_text("Title\nID;Text;\n007;a;\n\n8;b;c\n9\n")
    names = ["ID", "Text"]
    rows = (["007", "a"], (), ["8", "b", "c"], ["9"])
    assert read(path) == [WholeRow(names, row) for row in rows]


def test_an_empty_value_in_the_only_column_is_a_row(tmp_path):
    (path := tmp_path / "a.csv").write_text('text\na\n""\n\nb\n')
    assert [row.cells for row in read(path)] == [["a"], [""], (), ["b"]]


def test_excel_keeps_formula_errors_as_they_are_shown(tmp_path):
    book = openpyxl.Workbook()
    for row in (["text", "n"], ["#N/A", 5], ["a", "#DIV/0!"]):
        book.active.append(row)
    book.save(path := tmp_path / "a.xlsx")
    assert [row.cells for row in read(path)] == [["#N/A", "5"], ["a", "#DIV/0!"]]


def test_parquet_keeps_rows_without_a_text(tmp_path):
    pq.write_table(pa.table({"n": [1, 2], "Text": ["a", None]}), path := tmp_path / "a.parquet")
    assert read(path) == [WholeRow(["n", "Text"], [1, "a"]), WholeRow(["n", "Text"], [2, None])]


def test_a_json_record_keeps_its_spelling(tmp_path):
    lines = ['{"N": 1.50, "Text": "a"}', '{"other": 2}']
    (path := tmp_path / "a.json").write_text(f"[{', '.join(lines)}]")
    assert read(path) == lines
