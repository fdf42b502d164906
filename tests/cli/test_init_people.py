"""No person is on both sides of a test split, whether `init` or `holdOut` makes it."""

import json
import shlex
from pathlib import Path

import pytest

from fedoperator.cli import main
from fedoperator.common.errors import UsageError
from fedoperator.local import validation
from fedoperator.runtime import data_check
from tests.support.init_command import _in_empty_folder, init, read_records, read_spec
from tests.support.init_projects import read_places, write_table

__all__ = ["_in_empty_folder", "init"]  # fixtures

COLUMNS = ("--text=note", "--label=readmitted")


def visits(ids, column="patient_id"):
    return [
        {column: one, "note": f"Visit {n} of {one}", "readmitted": ("yes", "no")[n % 2]}
        for n, one in enumerate(ids)
    ]


def write_lines(records, name="visits.jsonl"):
    Path(name).write_text("".join(json.dumps(record) + "\n" for record in records))
    return name


def list_commands(printed):
    return [shlex.split(line)[2:] for line in printed.splitlines() if line.startswith("  fedtrain")]


THRICE = [*range(30)] * 3


@pytest.mark.promise
@pytest.mark.parametrize(
    ("column", "write", "flags"),
    [
        ("patient_id", write_table, COLUMNS),
        ("Customer ID", write_table, ("--prompt=note", "--completion=readmitted")),
        ("userId", write_lines, COLUMNS),
        ("MRN", write_table, (*COLUMNS, "--one-record-per-person")),
        ("MRN", write_table, (*COLUMNS, "--context=MRN")),
    ],
)
def test_recurring_ids_stop_init_and_its_command_keeps_people_together(init, column, write, flags):
    as_people, _ = list_commands(init(write(visits(THRICE, column)), *flags, code=1))
    assert not Path("data").exists()
    init(*as_people)
    sides = {(side, record[column]) for _, side, record in read_records()}
    assert len(sides) == 30
    assert {side for side, _ in sides} == {"train", "test"}


@pytest.mark.promise
def test_no_person_is_no_claim_about_privacy(init):
    file = write_table(visits(THRICE, "client_id"))
    _, as_others = list_commands(init(file, *COLUMNS, code=1))
    assert "--one-record-per-person" in init(*as_others, "--epsilon=3", code=1)
    init(*as_others)
    assert read_spec()["recipe"]["data"].keys() == {"files", "testFiles", "columns"}


@pytest.mark.parametrize(
    ("ids", "code"),
    [
        ([*range(90)], 0),
        ([*range(81), *range(9)], 0),
        ([*range(80), *range(10)], 1),
        ([*range(1500), *(f"0{n}" for n in range(1400, 1410))], 1),
        (
            [
                *range(60),
                *["", "-", "?", "na", "n/a", "nan", "none", "null", "unknown", "<na>"] * 2,
            ],
            0,
        ),
    ],
    ids=["unique", "nine", "ten", "late", "placeholders"],
)
def test_ten_ids_must_recur_anywhere_in_the_file(init, ids, code):
    init(write_table(visits(ids)), *COLUMNS, code=code)


def test_a_key_that_only_late_records_have_is_found(init):
    records = [*visits(range(1500), "number"), *visits(THRICE)]
    assert "--person patient_id" in init(write_lines(records), *COLUMNS, code=1)


def test_branches_labels_and_files_that_are_not_split_are_spared(init):
    file = write_table(visits([*range(12)] * 10, "client_id"))
    init(file, *COLUMNS, "--split-by=client_id", "--out=branches")
    init(file, "--text=note", "--label=client_id", "--out=labels")
    init(file, *COLUMNS, f"--test={write_table(visits(range(50, 60)), 'new.csv')}", "--out=tested")


def test_ids_recur_across_files_only_if_they_mean_the_same_people(init):
    files = [write_table(visits(range(40)), name) for name in ("north.csv", "south.csv")]
    init(*files, *COLUMNS, "--ids=shared", code=1)
    init(*files, *COLUMNS)


@pytest.mark.parametrize("choice", ["--no-person", "--person=patient_id"])
def test_a_second_project_keeps_the_choice(init, choice):
    init(write_table(visits(THRICE)), *COLUMNS, choice, "--out=first")
    later = write_table(visits([*THRICE, *range(30, 60), *range(30, 60)]))
    init(later, "--from=first", "--out=second")
    init(later, "--from=second", "--no-person", "--out=third", code=int(choice != "--no-person"))


def test_a_second_project_asks_once_ids_begin_to_recur(init):
    init(write_table(visits(range(60))), *COLUMNS, "--out=first")
    later = write_table(visits([*range(120), *range(120)]))
    as_people, _ = list_commands(init(later, "--from=first", code=1))
    init(*as_people)
    assert len({(side, record["patient_id"]) for _, side, record in read_records()}) == 120


def later_visits(ids, name="later.csv"):
    """Another note for each ID."""
    return write_table([one | {"note": f"Later: {one['note']}"} for one in visits(ids)], name)


def list_people(project, side):
    return {note.split()[-1] for note in read_places(project, side, "note")}


PATIENTS = [f"P{n:04}" for n in range(200)]


@pytest.mark.promise
@pytest.mark.parametrize("write", [write_table, write_lines])
def test_ids_that_return_in_a_later_export_stop_init_and_keep_their_sides(init, write):
    init(write(visits(PATIENTS)), *COLUMNS, "--out=first")
    assert not any("P00" in file.read_text() for file in Path("first/data/.init").iterdir())
    words = (later_visits(PATIENTS), "--from=first", "--out=second")
    as_people, as_others = list_commands(init(*words, code=1))
    init(*as_people)
    assert list_people("second", "test") == list_people("first", "test")
    init(*as_others, "--out=other")


@pytest.mark.promise
def test_a_third_project_knows_the_people_of_the_first(init):
    init(write_table(visits(PATIENTS)), *COLUMNS, "--out=first")
    init(later_visits(range(100)), "--from=first", "--out=second")
    words = (later_visits(PATIENTS), "--from=second", "--out=third")
    as_people, _ = list_commands(init(*words, code=1))
    init(*as_people)
    assert not list_people("third", "test") & list_people("first", "train")


def test_neither_the_same_record_nor_the_id_of_another_member_is_a_return(init):
    ids = {"north.csv": PATIENTS[:100], "south.csv": PATIENTS[100:]}
    files = [write_table(visits(own), name) for name, own in ids.items()]
    init(*files, *COLUMNS, "--out=first")
    init(*files, "--from=first", "--out=same")
    for name, others in zip(files, reversed(ids.values()), strict=True):
        later_visits(others, name)
    init(*files, "--from=first", "--ids=shared", "--out=second", code=1)
    init(*files, "--from=first", "--out=second")


@pytest.mark.parametrize("flags", [(), ("--person=patient_id",)])
def test_init_says_that_an_older_project_has_not_noted_its_people(init, flags):
    init(write_table(visits(PATIENTS)), *COLUMNS, "--out=first")
    words = (later_visits(range(100)), "--from=first", *flags)
    assert "has no IDs" not in init(*words, "--out=known")
    Path("first/data/.init/people.txt").unlink()
    assert "has no IDs" in init(*words, "--out=unknown")


@pytest.mark.parametrize("names", [["all.csv"], ["north.csv", "south.csv"]])
def test_a_refusal_says_that_the_earlier_model_has_learned_everybody(init, names):
    files = [write_table(visits([f"{name}{n}" for n in THRICE] * 4), name) for name in names]
    init(*files, *COLUMNS, "--no-person", "--out=first")
    Path("first/data/.init/people.txt").unlink(missing_ok=True)  # as in a project of 0.12.0
    refusal = init(*files, "--from=first", "--person=patient_id", "--out=second", code=1)
    assert all(one in refusal for one in ("has learned", "new people", "without --from"))


def a_held_out_training(model=(), **data):
    Path("north").mkdir(exist_ok=True)
    write_table(visits(THRICE), "north/train.csv")
    columns = {"text": "note", "label": "readmitted"} | data.pop("columns", {})
    data = {"files": ["train.csv"], "holdOut": 0.2, "columns": columns} | data
    spec = {
        "rounds": 1,
        "model": {"base": {"claimName": "north"}, **dict(model)},
        "recipe": {"name": "TextClassification", "labels": ["yes", "no"], "data": data},
        "participants": [{"name": "north", "data": {"claimName": "north"}}],
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    return kind | {"metadata": {"name": "visits"}, "spec": spec}


@pytest.mark.promise
def test_run_refuses_to_hold_out_records_of_the_same_people(capsys):
    Path("visits.yaml").write_text(json.dumps(a_held_out_training()))
    assert main.main(["run", "visits.yaml", "--out=out", "--claim=north=north"]) == 1
    refusal = capsys.readouterr().err
    assert all(one in refusal for one in ("'patient_id'", "columns.patient", "noPerson"))
    assert not Path("out/training.yaml").exists()


def check(document, **options):
    spec = validation.validate_training(document, None).spec
    data_check.check_folders(spec, {"north": Path("north").resolve()}, **options)


def test_hold_out_passes_once_it_is_answered_or_must_keep_its_split(capsys):
    check(a_held_out_training(noPerson=True))
    check(a_held_out_training(columns={"patient": "patient_id"}))
    check(a_held_out_training(model={"from": "first"}))
    check(a_held_out_training(), only_encodings=True)  # as when a run resumes
    with pytest.raises(UsageError, match="holdOut"):
        check(document := a_held_out_training(testFiles=["test.csv"]))
    write_table(visits(range(50, 60)), "north/test.csv")
    check(document)
    assert not capsys.readouterr().err
