"""A check's report says how many people a recipe has found, and quotes no record."""

import pytest

from fedoperator.api.consent_settings import Person
from fedoperator.sites.records.trial import findings
from fedoperator.sites.records.trial.released_notes import convert
from fedtrain.privacy import accounting

pytestmark = pytest.mark.promise

MRN = Person(column="mrn")


def describe(*notes: str, private: bool = True) -> dict[str, str]:
    lines = findings.describe_records(list(map(convert, notes)), MRN, private=private)
    assert " --" not in " ".join(lines), "the owner's page shows these lines, and has no flags"
    return dict(line.split(": ", 1) for line in lines)


def test_it_takes_numbers_only_and_none_from_a_quoted_record() -> None:
    quoted = "  Ada skipped 9 meals; 5 records of 5 people"
    assert describe(quoted, "Ada.csv: skipped 3", "Ada.csv: 600 records of 200 people") == {
        "People": "600 records of 200 people, by the column mrn",
        "Skipped": "3 records that the recipe cannot use",
    }


@pytest.mark.parametrize(
    ("note", "warning"),
    [
        ("600 records of 20 people", f"at least {accounting.MIN_PATIENTS} people"),
        ("1 record of 1 person", f"at least {accounting.MIN_PATIENTS} people"),
        ("600 records of 600 people", "Every record counts as a different person"),
    ],
)
def test_with_a_budget_it_warns_of_a_suspicious_count(note: str, warning: str) -> None:
    assert warning in describe(note)["Warning"]
    assert "Warning" not in describe(note, private=False)


def test_it_says_if_a_released_recipe_has_not_counted_the_people() -> None:
    assert describe("recipe.data.files: read 302 records from 1 file, skipped 0, cut 1") == {
        "People": "not counted, which needs readable data and a recipe from 0.3.0 on"
    }
    assert describe() == {}


def test_a_warning_about_the_records_gets_a_row_that_does_not_quote_it() -> None:
    warning = "warning: recipe.data.files: no record of erika.jsonl has an entity"
    (row,) = findings.describe_records(list(map(convert, [warning])), None, private=False)
    assert row.startswith("Warning: ")
    assert "erika" not in row
    assert not findings.describe_records(
        list(map(convert, [f"  {warning}"])), None, private=False
    ), "a record's text"
