"""How a recipe tells a site's agent what became of the records. The counts stay at the site."""

import dataclasses
import json
from dataclasses import dataclass
from typing import Self

RECORD_COUNTS_FILE = "records.json"
"""File in `FEDTRAIN_LEDGER` with the `RecordCounts` of a task that has a privacy budget."""

DATA_LOG = "data.log"
"""File in a participant's scratch folder that tells the owner how a recipe has read the data."""

EVALUATION_ERROR_FILE = "error.txt"
"""File in `FEDTRAIN_LEDGER` with the error of a task that is only acknowledged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordCounts:
    """The exact counts for the files that a task trained or evaluated on.

    Attributes:
        used, skipped: number of records that were usable, and that were not.
        people: number of people with a usable record.
        failed: number of passes over a usable record that raised an error, and counted as zero.
    """

    used: int
    skipped: int
    people: int
    failed: int = 0

    def to_json(self) -> str:
        return json.dumps(dataclasses.asdict(self)) + "\n"

    @classmethod
    def from_json(cls, text: str | bytes) -> Self:
        """Parse the counts, ignoring those of later versions. Raises ValueError."""
        try:
            document = json.loads(text)
            counts = {field.name: document[field.name] for field in dataclasses.fields(cls)}
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not the counts of records: {error}") from error
        if any(type(count) is not int or count < 0 for count in counts.values()):
            raise ValueError("the counts of records must be whole numbers from 0")
        return cls(**counts)


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFacts:
    """What one line of a recipe's report on the data says in numbers, for a trial's findings.

    Attributes:
        records, people: of the data to train or to test on.
        skipped: number of records that the recipe cannot use.
        sentences, documents: how many of them count as different people for lack of an ID.
        unused_ids, unknown_labels, warnings: whether the line reports that, as 1 or 0.
    """

    records: int | None = None
    people: int | None = None
    skipped: int | None = None
    sentences: int = 0
    documents: int = 0
    unused_ids: int = 0
    unknown_labels: int = 0
    warnings: int = 0

    def to_json(self) -> str:
        return json.dumps(dataclasses.asdict(self))

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Take only whole numbers, and ignore the facts of later versions. Raises ValueError."""
        try:
            given = [(one.name, json.loads(text).get(one.name)) for one in dataclasses.fields(cls)]
        except (AttributeError, RecursionError) as error:
            raise ValueError(f"not facts about data: {error}") from error
        return cls(**{name: n for name, n in given if type(n) is int and 0 <= n < 2**62})


class Note(str):
    """A line of that report, which keeps what it means when it is passed on, so nobody reads it.

    Attributes:
        is_about_people: Whether it says who counts as one person.
    """

    facts: DataFacts
    is_warning: bool
    is_about_people: bool

    def __new__(
        cls,
        text: str,
        facts: DataFacts | None = None,
        *,
        is_warning: bool = False,
        is_about_people: bool = False,
    ) -> Self:
        note = super().__new__(cls, text)
        note.facts = facts or DataFacts()
        note.is_warning, note.is_about_people = is_warning, is_about_people
        return note


def find_facts(line: str) -> DataFacts:
    return line.facts if isinstance(line, Note) else DataFacts()
