"""`fedtrain init` takes the members' own exports, whose columns, labels and test files differ."""

import csv
import json
import shlex
from collections import Counter
from pathlib import Path

import openpyxl
import pytest

from tests.support.init_command import _in_empty_folder, init, read_records, read_spec

__all__ = ["_in_empty_folder", "init"]  # fixtures

LABELS = ["card_arrival", "top_up_failed"]


def export(name, header=("text", "label"), labels=LABELS, count=60, encoding="utf-8"):
    """Each text names its file. The label is in the second column, and any others have `x`."""
    path, padding = Path(name), ["x"] * (len(header) - 2)
    path.parent.mkdir(exist_ok=True)
    rows = [[f"{name} asks café {n}", labels[n % len(labels)], *padding] for n in range(count)]
    if path.suffix == ".xlsx":
        book = openpyxl.Workbook()
        for row in [header, *rows]:
            book.active.append(list(row))
        book.save(path)
    elif path.suffix == ".jsonl":
        lines = (
            json.dumps(dict(zip(header, row, strict=True)), ensure_ascii=False) for row in rows
        )
        path.write_text("\n".join(lines), encoding)
    else:
        with path.open("w", encoding=encoding, newline="") as file:
            csv.writer(file).writerows([header, *rows])
    return name


def count_sources(column="text"):
    """How many records of each file a participant has on each side."""
    return Counter((name, side, one[column].split()[0]) for name, side, one in read_records())


def test_three_unequal_exports_make_one_training(init):
    north = export("north/train.csv", ["Message", "Queue", "Ticket"])
    test = export("north/test.csv", ["Message", "Queue"], count=8)
    south = export("south.xlsx", ["Customer text", "Category"], ["Card Arrival", "Top Up Failed"])
    west = export("west.jsonl", ["body", "intent"], ["CARD-ARRIVAL", "TOP-UP-FAILED"])
    texts = ["--text=body", "--text=Message", "--text=Customer text"]
    printed = init(
        "north", south, west, *texts, "--label=Queue", "--label=Category", "--label=intent"
    )
    recipe = read_spec()["recipe"]
    assert recipe["labels"] == LABELS
    assert recipe["data"]["columns"] == {"text": "Message", "label": "Queue"}
    assert Counter(one["Queue"] for *_, one in read_records()) == dict.fromkeys(LABELS, 94)
    found = count_sources("Message")
    assert (found.pop(("north", "train", north)), found.pop(("north", "test", test))) == (60, 8)
    members = [("south", south), ("west", west)]
    assert set(found) == {(name, side, f) for name, f in members for side in ("train", "test")}
    assert "columns used: text=body, label=intent\n" in printed
    assert "'Card Arrival' as 'card_arrival'" in printed


def test_the_order_of_the_flags_decides_if_a_file_has_two_of_the_names(init):
    north = export("north.csv", ["text", "Queue", "Category"])
    test = export("north-test.csv", ["text", "Queue", "Category"], count=4)
    south, west = (export(name, ["text", "Category"]) for name in ("south.csv", "west.csv"))
    flags = ["--label=Queue", "--label=Category"]
    assert "north.csv has both 'Queue' and 'Category'" in init(north, south, west, *flags, code=1)
    assert "no file would be read with 'Queue'" in init(north, south, *flags[::-1], code=1)
    init(north, south, west, *flags, "--label=Category", "--test", test)
    assert read_spec()["recipe"]["labels"] == LABELS


def test_each_member_has_its_own_column_of_people(init):
    files = [export(f"{name}.csv", ["text", "label", name]) for name in ("customer", "client")]
    for file in files:
        lines = Path(file).read_text().splitlines()
        Path(file).write_text("\n".join([lines[0], *(f"{s}{n}" for n, s in enumerate(lines[1:]))]))
    init(*files, "--person=customer", "--person=client")
    assert Counter(one["customer"] for *_, one in read_records()) == {f"x{n}": 2 for n in range(60)}


def test_each_member_has_its_own_encoding(init):
    west = export("west.jsonl", ["body", "label"])
    for name in ("north/train.csv", "north/test.csv"):
        export(name, encoding="cp1252")
    words = [west, "north", "--text=text", "--text=body"]
    assert "once for each" in init(*words, "--encoding=windows-1252", code=1)
    assert "one for each" in init(*words, *["--encoding=utf-8"] * 3, code=1)
    init(*words, "--encoding=utf-8", "--encoding=windows-1252")
    assert Counter(one["body"].split()[2] for *_, one in read_records()) == {"café": 180}


def test_a_missing_column_shows_the_columns_of_each_file(init):
    files = export("a.csv", ["Message", "Queue"]), export("b.jsonl", ["body", "intent"])
    for flags in ([], ["--text=Message", "--label=Queue"]):
        said = init(*files, *flags, code=1)
        assert all(word in said for word in ("a.csv:\n", "b.jsonl:\n", "  intent ", "repeat its"))


def test_an_export_without_rows_is_not_said_to_lack_columns(init):
    files = export("a.csv"), export("b.csv"), export("c.csv", ["body", "label"], count=0)
    assert "c.csv has no usable record" in init(*files, "--text=text", "--text=body", code=1)


def test_the_table_of_columns_has_values_even_if_a_name_is_repeated(init):
    said = init(export("jira.csv", ["Headline", "Kind", "Comment", "Comment", "Team"]), code=1)
    assert "Kind 2 in 60 card_arrival Comment not readable" in " ".join(said.split())


@pytest.mark.parametrize("labels", [["A+", "A-", "A"], ["1-2", "12"], ["C", "C++"], ["-1", "1"]])
def test_labels_that_differ_stay_apart(init, labels):
    init(export("a.csv", labels=labels), export("b.jsonl", labels=labels[::-1]))
    assert sorted(read_spec()["recipe"]["labels"]) == sorted(labels)


def test_listed_labels_stay_apart(init):
    labels = ["re-sign", "resign"]
    init(export("a.csv", labels=labels), "--labels=re-sign,resign")
    assert Counter(one["label"] for *_, one in read_records()) == dict.fromkeys(labels, 30)


@pytest.mark.parametrize("own", [["Karte", "Aufladung"], ["-1", "a, b"]])
@pytest.mark.parametrize("names", [["c.csv"], ["c.csv", "d.csv"]])
def test_members_without_a_shared_label_need_the_printed_command(init, own, names):
    files = [export("a.csv"), export("b.csv"), *(export(name, labels=own) for name in names)]
    *lines, command = init(*files, code=1).splitlines()
    assert f"  {', '.join(names)}: {min(own)!r}, {max(own)!r}" in lines
    assert not Path("data").exists()
    init(*shlex.split(command)[2:])
    assert sorted(read_spec()["recipe"]["labels"]) == sorted(LABELS + own)


def test_one_member_may_link_the_labels_of_two_others(init):
    init(*(export(f"{own}.csv", labels=list(own)) for own in ("ab", "cd", "bc")))
    assert read_spec()["recipe"]["labels"] == list("abcd")


@pytest.mark.parametrize(
    ("train", "test", "flag"),
    [
        ("north.csv", "north_test.csv", []),
        ("north.csv", "tests/north.jsonl", ["--test"]),
        ("north/train.csv", "north/dev.csv", []),
        ("own/north.csv", "own/checked.csv", ["--test"]),
    ],
)
def test_a_members_test_file_is_its_own_and_that_of_the_pooled_baseline(init, train, test, flag):
    words = [export(train), export("south.csv"), *flag, export(test, count=8)]
    init(*words)
    found = count_sources()
    held_out = found.pop(("south", "test", "south.csv"))
    assert found == {
        ("north", "train", train): 60,
        ("north", "test", test): 8,
        ("south", "train", "south.csv"): 60 - held_out,
    }
    init(*words, "--participants=1", "--out=pooled")
    apart = [
        line for path in Path().glob("data/*/test.jsonl") for line in path.read_text().splitlines()
    ]
    assert sorted(Path("pooled/data/site-1/test.jsonl").read_text().splitlines()) == sorted(apart)


def test_a_test_file_of_nobody_is_dealt_out(init):
    printed = init(export("a.csv"), export("b.csv"), "--test", export("test.csv", count=8))
    tests = {key: count for key, count in count_sources().items() if key[1] == "test"}
    assert tests == {("a", "test", "test.csv"): 4, ("b", "test", "test.csv"): 4}
    assert "as in a-test.csv" in printed
