"""TSV without quoting and JSON that is not a plain list give their records, or name the cause."""

import csv
import io
import json
import tracemalloc

import pytest

from fedtrain.errors import DataError
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.record_types import DamagedRecord, UnusableRecord
from tests.support.recipes.parts import read_file

SHAPES = [(("prompt", "completion"), ()), (("text",), ())]
both_modes = pytest.mark.parametrize("private", [False, True])


def stream(folder, name, *, private=False, notes=None):
    return read_file(
        folder, name, Columns({}, SHAPES), [] if notes is None else notes, private=private
    )


def read(folder, name, content, **options):
    """The values of each record, or the text of its problem."""
    (folder / name).write_text(content)
    found = []
    for record in stream(folder, name, **options):
        values = record.values
        found.append(str(values) if isinstance(values, UnusableRecord) else pick(values))
        if isinstance(values, DamagedRecord) and not options.get("private"):
            break  # The task fails here.
    return found


def pick(values):
    return tuple(values[role] for role in ("prompt", "completion", "text") if role in values)


def unquoted(rows, separator="\t"):
    return "".join(separator.join(row) + "\n" for row in [("prompt", "completion"), *rows])


QUOTATIONS = [('"Stabbing" pain', "a"), ('"Open', 'shut"'), ("b", '"never closed'), ("c", "d")]
SPANNING = [('"It hurts', "a"), ("rash", "b"), ('she said"', "c")]


@both_modes
@pytest.mark.parametrize("separator", "\t|")
def test_quotation_marks_are_text_in_a_file_without_quoting(tmp_path, separator, private):
    assert read(tmp_path, "a.tsv", unquoted(QUOTATIONS, separator), private=private) == QUOTATIONS


@both_modes
def test_a_tsv_file_of_one_column_needs_no_quoting(tmp_path, private):
    assert read(tmp_path, "a.tsv", 'text\n"a" b\nc\n', private=private) == [('"a" b',), ("c",)]


def test_a_quotation_over_several_rows_does_not_join_them(tmp_path):
    rows, notes = [('"Whole"', "x"), *SPANNING], []
    assert read(tmp_path, "a.tsv", unquoted(rows), notes=notes) == rows
    assert notes == ["a.tsv has no CSV quoting, so its quotation marks are read as text"]


@pytest.mark.promise
def test_with_a_budget_lines_that_may_be_one_record_or_several_are_skipped(tmp_path):
    """As several records, the lines of one person's note would count as several people."""
    first, skipped, last = read(
        tmp_path, "a.tsv", unquoted([("x", "y"), *SPANNING, ("z", "y")]), private=True
    )
    assert (first, last) == (("x", "y"), ("z", "y"))
    assert "one record or several" in skipped


@both_modes
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
def test_a_tsv_file_with_quoting_keeps_its_line_breaks_and_tabs(tmp_path, quoting, private):
    rows = [("a", "two\nlines"), ("two\nlines", "b"), ('"so" c', "a\ttab"), ("d", '"')]
    out = io.StringIO()
    csv.writer(out, delimiter="\t", quoting=quoting).writerows([("prompt", "completion"), *rows])
    assert read(tmp_path, "a.tsv", out.getvalue(), private=private) == rows


def test_a_stray_quote_in_a_tsv_file_with_quoting_is_reported(tmp_path):
    content = unquoted([('"a" b', "c"), ('"say ""ah"""', "d")])
    assert "quoted cell does not end" in read(tmp_path, "a.tsv", content)[0]


def make_records(count):
    return [{"prompt": f"{n} " + "word " * 200, "completion": "yes"} for n in range(count)]


LAYOUTS = {
    "by id": lambda records: {f"id {n}": record for n, record in enumerate(records)},
    "version first": lambda records: {"version": "1", "data": records},
    "version last": lambda records: {"data": records, "version": 1.1, "tags": ["a"]},
    "schema first": lambda records: {"schema": {"text": "string"}, "n": 1, "rows": records},
}


@both_modes
@pytest.mark.parametrize("count", [1, 1100])  # the file is larger than a record may be
@pytest.mark.parametrize("layout", LAYOUTS)
def test_json_records_may_be_keyed_by_id_or_beside_other_keys(tmp_path, layout, count, private):
    records = make_records(count)
    content = json.dumps(LAYOUTS[layout](records), indent=1)
    found = read(tmp_path, "a.json", content, private=private)
    assert found == [tuple(record.values()) for record in records]


@pytest.mark.thorough
@pytest.mark.parametrize("layout", ["by id", "version first"])
def test_such_a_file_is_streamed(tmp_path, layout):
    path = tmp_path / "a.json"
    path.write_text(json.dumps(LAYOUTS[layout](make_records(10_000))))
    tracemalloc.start()
    try:
        assert sum(1 for _ in stream(tmp_path, path.name)) == 10_000
        assert tracemalloc.get_traced_memory()[1] < path.stat().st_size / 2
    finally:
        tracemalloc.stop()


@both_modes
@pytest.mark.parametrize("nested", [{"source": {"text": "x"}}, {"id": 1, "items": [{"text": "x"}]}])
def test_a_record_with_nested_objects_is_one_record(tmp_path, nested, private):
    content = json.dumps(nested | {"text": "a"}, indent=1) * 2
    assert read(tmp_path, "a.json", content, private=private) == [("a",)] * 2


@pytest.mark.parametrize("count", [2, 1100])
@pytest.mark.parametrize(
    "arrange",
    [
        lambda records: {"SECRET": records},
        lambda records: {"data": records, "SECRET": records},
        lambda records: {"SECRET": records[:1], "data": records},
        lambda records: {"text": {str(n): one["prompt"] for n, one in enumerate(records)}},
    ],
    ids=["unknown key", "second list", "first list", "by column"],
)
def test_records_elsewhere_in_a_json_file_are_not_dropped_silently(tmp_path, arrange, count):
    try:
        (message,) = read(tmp_path, "a.json", json.dumps(arrange(make_records(count))))
    except DataError as error:
        message = str(error)
    assert "one JSON list" in message
    assert "SECRET" not in message
