"""The recipe groups records by the owner's column, else by `patient`, else by the statement."""

import json

import pytest

from fedtrain.errors import DataError
from tests.support.recipes.records import decode, load

pytestmark = pytest.mark.thorough

PRIVATE = {"private": True, "one_record_per_patient": True}
VISITS = "patient,ward,text\n" + "".join(f"p{n % 20},{n % 3},visit {n}\n" for n in range(600))


def list_people(folder, files, **options):
    for name, content in files.items():
        (folder / name).write_text(content)
    return load(folder, "*.*", **PRIVATE, **options)[0].list_patients().tolist()


def lines(*records):
    return "\n".join(map(json.dumps, records))


@pytest.mark.parametrize(
    ("options", "people"),
    [(PRIVATE, 20), (PRIVATE | {"columns": {"patient": "ward"}}, 3), ({}, 20)],
)
def test_the_named_column_wins_and_then_the_column_patient(tmp_path, capsys, options, people):
    train, _ = load(tmp_path, "a.csv", VISITS, **options)
    assert len(set(train.list_patients())) == people
    assert f"600 records of {people} people" in capsys.readouterr().err


def test_a_misspelled_column_names_the_owners_option(tmp_path):
    with pytest.raises(DataError, match=r"together with wrad; .*--person"):
        load(tmp_path, "a.csv", VISITS, columns={"patient": "wrad"})


def test_nobody_is_counted_without_a_column_or_the_statement(tmp_path, capsys):
    load(tmp_path, "a.csv", "text\na\nb\n")
    assert "people" not in capsys.readouterr().err


def test_formats_may_spell_an_id_differently_and_only_a_number_is_stored(tmp_path):
    files = {
        "a.csv": "patient,text\n 17,a\n017,b\n17.0,c\n170,d\nAb 1,e\n1.10,f\n",
        "b.jsonl": lines(*({"patient": one, "text": "g"} for one in (17, 17.0, "aB  1 ", 1.1))),
    }
    assert list_people(tmp_path, files) == [0, 0, 0, 1, 2, 3, 0, 0, 2, 4]


def test_a_record_without_an_id_may_be_anybodys_and_is_skipped(tmp_path):
    files = {
        "a.csv": "patient,text\n1,a\n,b\nNA,c\nnull,d\n",
        "b.jsonl": lines({"patient": None, "text": "e"}, {"patient": float("nan"), "text": "f"}),
    }
    assert list_people(tmp_path, files) == [0]


def test_one_table_in_several_files_has_its_people_once(tmp_path):
    rows = [("cough", "17.0"), ("cough", "17.0"), ("fever", "3")]
    exports = {
        "train.csv": "prompt,completion\n" + "".join(f"{q},{a}\n" for q, a in rows),
        "train.jsonl": lines(*({"prompt": q, "completion": int(float(a))} for q, a in rows[::-1])),
    }
    assert list_people(tmp_path, exports) == [0, 1, 2, 2, 0, 1]
    (tmp_path / "train.jsonl").unlink()
    assert list_people(tmp_path, {"copy.csv": exports["train.csv"]}) == [0, 1, 2, 0, 1, 2]


@pytest.mark.parametrize("options", [{}, PRIVATE])
@pytest.mark.stored
def test_the_people_that_version_0_2_held_out_still_are(tmp_path, options):
    ids = [*range(10), *(f"{n}.0" for n in range(10)), *(f" P{n}" for n in range(10))]
    table = "patient,text\n" + "".join(f"{one},{one}\n" for one in ids)
    _, test = load(tmp_path, "a.csv", table, hold_out=0.3, **options)
    assert [text.removesuffix("<eos>") for text, _ in decode(test)] == [
        "7",
        "9",
        "4.0",
        "5.0",
        "7.0",
        " P1",
        " P8",
    ]
