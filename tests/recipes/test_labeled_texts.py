"""Reads texts and their labels as people write them."""

import json
import warnings

import pytest

from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions, prepare
from tests.support.recipes.parts import a_label_encoder
from tests.support.recipes.records import get_tokenizer

pytestmark = pytest.mark.thorough

LABELS = ["Cardiology", "ear, nose and throat", "1", "Hépatologie"]


def read(folder, rows, *, label_map=None, multi_label=False, log=print, **options):
    (folder / "a.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    options = DataOptions(files=("a.jsonl",), **options)
    encoder = a_label_encoder(
        get_tokenizer(), options, LABELS, label_map or {}, multi_label=multi_label
    )
    records, _ = prepare(folder, options, encoder, folder / ".c", log=log)
    return [record["labels"][: -1 if multi_label else None] for record in records]


def test_a_label_matches_whatever_its_case_spacing_and_spelling_of_a_number(tmp_path):
    cells = [" CARDIOLOGY ", "Ear, nose and throat", 1, "1.0", "he\u0301patologie", ["1"], "heart"]
    rows = [{"text": "a", "category": cell} for cell in cells]
    found = read(tmp_path, rows, label_map={"Heart": "cardiology"})
    assert found == [[0], [1], [2], [2], [3], [2], [0]]


@pytest.mark.parametrize(
    "cell",
    [
        ["1", "cardiology", "1"],
        *("cardiology;1", "1 | cardiology", "cardiology, 1,", "1#cardiology", "1\ncardiology"),
        *('["cardiology", 1]', "['cardiology', '1']", "['cardiology' '1']"),
        """["cardiology" '1']""",  # NumPy uses double quotes for a label with an apostrophe.
    ],
)
def test_several_labels_are_a_list_or_a_cell_with_separators(tmp_path, cell):
    cells = [cell, "ear, nose and throat; 1", "", []]
    rows = [{"text": "a", "labels": one} for one in cells]
    assert read(tmp_path, rows, multi_label=True) == [[0, 2], [1, 2], [], []]


@pytest.mark.parametrize(
    ("cell", "cause"),
    [
        ("cardiology;1", "has several labels; set recipe.multiLabel"),
        ("", "is empty"),
        (None, "is empty"),
        ("secret", "has a label that is not in recipe.labels"),
    ],
)
def test_a_record_without_exactly_one_known_label_is_unusable(tmp_path, cell, cause):
    with pytest.raises(DataError, match=f"line 1: column label {cause}") as caught:
        read(tmp_path, [{"text": "a", "label": cell}])
    assert "secret" not in str(caught.value)


@pytest.mark.promise
@pytest.mark.parametrize("cell", [r"['\secret']", "[1if 2 else 3]"])
def test_a_cell_that_looks_like_python_causes_no_warning_that_quotes_it(tmp_path, cell):
    with warnings.catch_warnings(record=True, action="always") as caught, pytest.raises(DataError):
        read(tmp_path, [{"text": "a", "label": cell}], multi_label=True)
    assert not caught


@pytest.mark.promise
@pytest.mark.parametrize("for_owner", [False, True])
def test_only_the_owner_learns_the_unknown_labels(tmp_path, for_owner):
    rows, lines = [{"text": "a", "label": "secret" if n < 1 else "1"} for n in range(50)], []
    assert len(read(tmp_path, rows, log=lines.append, for_owner=for_owner)) == 49
    assert ("'secret' (1)" in "\n".join(lines)) == ("secret" in "\n".join(lines)) == for_owner


def test_another_map_replaces_the_cached_labels(tmp_path):
    rows = [{"text": "a", "label": "x"}]
    assert read(tmp_path, rows, label_map={"x": "1"}) == [[2]]
    assert read(tmp_path, rows, label_map={"x": "cardiology"}) == [[0]]
