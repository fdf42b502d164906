"""`fedtrain init` never tests on a record that it gave to an earlier project for training."""

import csv
import json
from pathlib import Path

import pytest

from tests.support.init_command import _in_empty_folder, init

__all__ = ["_in_empty_folder", "init"]  # fixtures


def tickets(numbers):
    return [
        {"text": f"Ticket {n}", "label": "ab"[n % 2], "branch": "xyz"[n % 3], "customer": n // 4}
        for n in numbers
    ]


def write_table(rows):
    with open("tickets.csv", "w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)
    return "tickets.csv"


def read_texts(project, side):
    paths = Path(project).glob(f"data/*/{side}.jsonl")
    lines = (line for path in paths for line in path.read_bytes().splitlines())
    return {json.loads(line)["text"].casefold().strip() for line in lines}


CHANGES = {
    "new rows first": lambda rows: tickets(range(150, 230)) + rows,
    "sorted": lambda rows: sorted(rows, key=lambda row: row["text"]),
    "old rows deleted": lambda rows: rows[41:],
    "labels corrected": lambda rows: [row | {"label": "ab"[n < 9]} for n, row in enumerate(rows)],
    "moved": lambda rows: [row | {"branch": "xy"[n < 70]} for n, row in enumerate(rows)],
    "respelled": lambda rows: [row | {"text": f"{row['text'].upper()} "} for row in rows[::-1]],
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("flags", [("--no-person",), ("--split-by=branch", "--person=customer")])
def test_a_record_keeps_its_side_in_a_later_export(init, change, flags):
    rows = tickets(range(150))
    init(write_table(rows), *flags, "--out=first")
    init(write_table(CHANGES[change](rows)), *flags, "--out=second")
    assert len(read_texts("second", "test")) > 10
    assert not read_texts("second", "test") & read_texts("first", "train")


@pytest.mark.parametrize("flags", [(), ("--split-by=branch",)])
def test_a_tiny_export_has_test_records_that_stay_unlearned_as_it_grows(init, flags):
    learned = set()
    for count in range(9, 20):
        printed = init(write_table(tickets(range(count))[::-1]), *flags, f"--out={count}")
        assert "Left out" not in printed
        assert not read_texts(str(count), "test") & learned
        learned |= read_texts(str(count), "train")


def test_a_document_keeps_its_side_when_a_tag_is_corrected(init):
    for project, tag, numbers in ("first", "O", range(40)), ("second", "B-Day", range(50, 0, -1)):
        document = "-DOCSTART- O\n\nP{0} B-Name\nleft O\n\nQ{0} O\ntoday {1}\n\n".format
        Path("notes.conll").write_text("".join(document(n, tag) for n in numbers))
        init("notes.conll", f"--out={project}")
    assert not read_texts("second", "test") & read_texts("first", "train")
