"""Empty cells and nested fields give the same records in every format."""

import json
import random

import pyarrow
import pyarrow.parquet
import pytest

from fedtrain.errors import DataError
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.composition import compose_texts
from fedtrain.recipes.data.reader import Content
from fedtrain.recipes.prediction import rows
from fedtrain.recipes.splitting.readers import open_reader
from tests.support.recipes.record_files import write_records

FILES = ("a.jsonl", "a.json", "a.parquet", "a.csv", "a.xlsx")
PATHS = ("note", "pulse", "visit.ward", "visit.lab.name", "drugs.0", "drugs.2")
PRIVATE = {"private": True, "one_record_per_patient": True}


def read(path, notes=None, **options):
    reader = open_reader("SFT", DataOptions(files=(), **options))
    found = map(reader.try_read, reader.list_records(path, [] if notes is None else notes))
    return [(one.text, one.answer) for one in found if isinstance(one, Content)]


def draw_record(chance, share):
    """Each value is null or empty with the probability `share`."""

    def maybe(value, empty=None):
        return chance.choice([None, empty]) if chance.random() < share else value

    def word():
        return maybe(chance.choice(["rest", "青霉素", 'a, "b"', "007", "null"]), "")

    return {
        "note": word(),
        "pulse": maybe(chance.randrange(3)),
        "visit": maybe({"ward": word(), "lab": maybe({"name": word()})}),
        "drugs": maybe([word(), word(), *(maybe([word()]) or [])], []),
        "reply": word(),
        "more": word(),
    }


def drop_nulls(value):
    if not isinstance(value, dict):
        return value
    return {key: drop_nulls(item) for key, item in value.items() if item is not None}


def look_up(value, path):
    for step in path.split("."):
        if isinstance(value, list):
            value = {str(at): item for at, item in enumerate(value)}
        value = (value or {}).get(step)
    return "" if value is None else str(value)


@pytest.mark.parametrize("seed", range(20))
def test_a_table_gives_the_same_records_in_every_format(tmp_path, seed):
    chance = random.Random(seed)
    records = [draw_record(chance, share) for share in [0, *[0.3, 0.7] * 6]]
    chance.shuffle(records)
    fields = {
        "prompt": chance.sample(PATHS, chance.randint(1, 4)),
        "completion": ["reply", "more"][: chance.randint(1, 2)],
    }
    templates = {role: "{" + "}|{".join(paths) + "}" for role, paths in fields.items()}
    expected = []
    for record in records:
        texts = [[look_up(record, path) for path in paths] for paths in fields.values()]
        if all(map(any, texts)):
            expected.append(tuple(map("|".join, texts)))
    files = [write_records(tmp_path / name, records) for name in FILES]
    files.append(write_records(tmp_path / "sparse.jsonl", list(map(drop_nulls, records))))
    for file in files:
        assert read(file, templates=templates) == expected, file.name
        assert read(file, templates=templates, **PRIVATE) == expected, file.name


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("typo", ["alergy", "visit.wart", "drugs.1"])
def test_a_field_may_be_empty_in_all_records_but_not_unknown(tmp_path, name, typo):
    first = {"note": "x", "allergy": None, "visit": None, "drugs": [], "completion": "y"}
    second = first | {"visit": {"ward": None}, "drugs": ["z"]}
    path = write_records(tmp_path / name, [first, second])
    assert read(path, templates={"prompt": "{note}{allergy}{visit.ward}"}) == [("x", "y")] * 2
    with pytest.raises(DataError) as raised:
        read(path, templates={"prompt": f"{{note}}{{{typo}}}"})
    assert raised.value.reason == "ColumnMissing"


@pytest.mark.parametrize("field", ["allergy", "visit.allergy"])
def test_a_small_file_that_leaves_out_an_empty_field_is_told_to_keep_it(tmp_path, field):
    from tests.support.recipes.records import load

    record = {"note": "x", "allergy": None, "visit": {"allergy": None, "ward": "a"}}
    record["completion"] = "y"
    templates = {"prompt": f"{{note}}{{{field}}}"}
    with pytest.raises(DataError, match="as null") as raised:
        load(tmp_path, "a.jsonl", json.dumps(drop_nulls(record)), templates=templates)
    assert raised.value.reason == "ColumnMissing"
    training, *_ = load(tmp_path, "a.jsonl", json.dumps(record), templates=templates)
    assert len(training) == 1


@pytest.mark.promise
@pytest.mark.parametrize("field", ["allergy", "visit.allergy"])
def test_with_a_budget_the_only_record_with_a_field_affects_no_other(tmp_path, field):
    usual = {"note": "x", "visit": {"ward": "a"}, "completion": "y"}
    rare = usual | {"allergy": "z", "visit": {"allergy": "z"}}
    for others in ([], [rare]):
        path, notes = write_records(tmp_path / "a.jsonl", [usual, *others]), []
        found = read(path, notes, templates={"prompt": f"{{note}}{{{field}}}"}, **PRIVATE)
        assert found == [("x", "y"), *[("xz", "y")] * len(others)]
        assert any(field in note for note in notes) == (not others)


def test_damage_does_not_pass_for_an_empty_field(tmp_path):
    templates = {"prompt": "{note}{visit.ward}"}
    records = [{"note": "x", "visit": cell, "completion": "y"} for cell in ('{"ward": "a', "")]
    assert read(write_records(tmp_path / "a.csv", records), templates=templates) == [("x", "y")]
    (tmp_path / "a.json").write_text('{"note": "x", "completion": "y"} {"note": ')
    with pytest.raises(DataError) as raised:
        read(tmp_path / "a.json", templates=templates)
    assert raised.value.reason == "DataUnreadable"


@pytest.mark.parametrize("name", ["a.jsonl", "a.parquet"])
def test_a_dotted_name_leads_into_an_object(tmp_path, name):
    pairs = [{"zh": "药", "EN": {"text": "drug"}, "hint": hint} for hint in (None, "noun")]
    records = [{"Pair": pair, "who": {"id": 7}, "no.": 1} for pair in [None, *pairs]]
    path = write_records(tmp_path / name, records)
    columns = {"completion": "pair.en.text", "patient": "who.id"}
    found = read(path, columns=columns | {"prompt": "pair.zh"}, context=("pair.hint", "no."))
    assert found == [("药\n\n1", "drug"), ("药\n\nnoun\n\n1", "drug")]
    found = read(path, columns=columns, templates={"prompt": "{pair.hint}|{who}"})
    assert found == [("|id. 7", "drug"), ("noun|id. 7", "drug")]
    with pytest.raises(DataError) as raised:
        read(path, columns=columns | {"prompt": "pair.de"})
    assert raised.value.reason == "ColumnMissing"


def test_a_class_label_inside_a_struct_has_its_name(tmp_path):
    features = {"meta": {"gold": {"_type": "ClassLabel", "names": ["no", "yes"]}}}
    about = {"huggingface": json.dumps({"info": {"features": features}})}
    table = pyarrow.table({"text": ["x"], "meta": [{"gold": 1}]}, metadata=about)
    pyarrow.parquet.write_table(table, path := tmp_path / "a.parquet")
    options = DataOptions(files=(), columns={"label": "meta.gold"})
    reader = open_reader("TextClassification", options, labels=["yes", "no"])
    assert [reader.try_read(one).labels for one in reader.list_records(path, [])] == [["yes"]]


@pytest.mark.parametrize("name", FILES)
def test_predict_fills_empty_fields_but_makes_up_no_answer(tmp_path, name):
    templates = {"prompt": "{note}|{allergy}", "completion": "{note}: {reply}"}
    reader = open_reader("SFT", DataOptions(files=(), templates=templates)).own
    path = write_records(tmp_path / name, [{"note": "x", "allergy": None}])
    columns = rows.InputColumns(reader)
    (record,) = rows.read_rows(path, reader, columns, [])
    values = compose_texts(record.values, columns, record.names, reader.truth_roles)
    assert (values["prompt"], values.get("completion")) == ("x|", None)
