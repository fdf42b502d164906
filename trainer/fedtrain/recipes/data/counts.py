"""Counts what became of the records, for the log and for the limit on unusable ones."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from fedtrain.contract import DataFacts, Note
from fedtrain.errors import DataError
from fedtrain.recipes.data.encoding import Encoded
from fedtrain.recipes.data.record_types import (
    LeftOut,
    Location,
    MissingField,
    UnusableRecord,
    Unwritable,
)
from fedtrain.recipes.data.remedies import Caution, is_warning, mark_warning, warn

NOTABLE_SHARE = 0.03
"""Above this share of cut records or empty answers, the owner gets a warning."""


def format_count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def count_tolerated(read: int) -> int:
    """Return how many unusable records are "a few": 1 %, or up to 5 if that is at most 10 %."""
    return max(read // 100, min(5, read // 10))


def count_cuttable(used: int) -> int:
    """Return how many records may be cut if the user has not set a length: 3 %, or at least one."""
    return max(1, int(NOTABLE_SHARE * used))


@dataclass
class Counts:
    """The records of the files that the field `source` names."""

    source: str
    files: int
    used: int = 0
    cut: int = 0
    incomplete: int = 0
    """The records that are cut or shortened."""
    windowed: int = 0
    windows: int = 0
    held_out: int = 0
    images: int = 0
    skipped: Counter[str] = field(default_factory=Counter)
    left_out: Counter[str] = field(default_factory=Counter)
    """Those of `skipped` that are not damaged, but rejected or not annotated."""
    unwritable: Counter[str] = field(default_factory=Counter)
    """Those of `skipped` that another model could learn."""
    remarks: Counter[str] = field(default_factory=Counter)
    first: dict[str, str] = field(default_factory=dict)

    @property
    def read(self) -> int:
        return self.used + self.skipped.total()

    def add(self, record: Encoded) -> None:
        self.used += 1
        self.cut += record.was_cut
        self.images += len(record.images)
        self.incomplete += record.was_cut or record.was_shortened
        if record.is_windowed:
            self.windowed += 1
            self.windows += len(record.rows)

    def merge(self, later: Counts) -> None:
        """Add the counts of the records that come after these."""
        for name, value in vars(later).items():
            if name not in ("source", "files", "first"):
                setattr(self, name, getattr(self, name) + value)
        self.first = later.first | self.first

    def skip(self, location: Location, problem: UnusableRecord) -> None:
        kind = problem.cause
        self.skipped[kind] += 1
        if isinstance(problem, LeftOut):
            self.left_out[kind] += 1
        if isinstance(problem, Unwritable):
            self.unwritable[kind] += 1
        place = "recipe.data.templates" if isinstance(problem, MissingField) else location
        self.first.setdefault(kind, f"{place}: {problem}")

    def remark(self, location: Location, remarks: Iterable[str]) -> None:
        for remark in remarks:
            self.remarks[remark] += 1
            line = f"{location}: the record {remark}"
            if isinstance(remark, Caution):
                line = mark_warning(line)
            self.first.setdefault(remark, line)

    def check(self) -> None:
        """Raise a `DataError` if there are no records, or more than a few are unusable."""
        unusable = self.skipped - self.left_out if self.used else self.skipped
        if self.unwritable.total() < self.used:  # The model can learn most of the answers.
            unusable = unusable - self.unwritable
        if unusable.total() > count_tolerated(self.used + unusable.total()):
            raise DataError(
                "UnusableRecords",
                f"{self.source}: {unusable.total()} of {self.read} records are unusable: "
                + "; ".join(self.list_causes(unusable)[:3]),
            )
        if not self.used:
            raise DataError("NoSamples", f"{self.source}: the files have no records")
        if self.used == self.held_out:
            raise DataError("NoSamples", "recipe.data.holdOut: no record is left for training")

    def check_whole(self, max_length: int) -> None:
        """Raise a `DataError` if more than a few records are cut."""
        if self.cut > count_cuttable(self.used):
            raise DataError(
                "UnusableRecords",
                f"{self.source}: {self.cut} of {self.used} records have more than {max_length} "
                f"tokens; set recipe.maxLength: {max_length} to cut them, or a higher value if the "
                "model's context allows it",
            )

    def describe(self, max_length: int) -> list[str]:
        files = "1 file" if self.files == 1 else f"{self.files} files"
        summary = (
            f"{self.source}: read {self.read} records from {files}, "
            f"skipped {self.skipped.total()}, cut {self.cut} at maxLength {max_length}"
        )
        if self.images:
            summary += f", used {self.images} images"
        if self.held_out:
            summary += f", held out {self.held_out}"
        if self.windowed:
            summary += f", split {self.windowed} into {self.windows} windows"
        skipped = (f"skipped {cause}" for cause in self.list_causes(self.skipped))
        return [
            Note(summary, DataFacts(skipped=self.skipped.total())),
            *skipped,
            *self.list_causes(self.remarks),
            *self._warn(max_length),
        ]

    def _warn(self, max_length: int) -> Iterator[str]:
        if self.incomplete > NOTABLE_SHARE * self.used:
            yield warn(
                self.source,
                f"{self.incomplete} of {self.used} records lose text at "
                f"maxLength {max_length}; raise recipe.maxLength if the model and the memory allow",
            )
        if self.unwritable.total() > count_tolerated(self.read):
            yield warn(
                self.source,
                f"{self.unwritable.total()} of {self.read} records are "
                f"skipped, as is {self.list_causes(self.unwritable)[0]}",
            )

    def list_warnings(self, limit: int) -> list[str]:
        """The most frequent remarks, and the number of the others."""
        lines = self.list_causes(self.remarks)
        if len(lines) <= limit:
            return lines
        rest = mark_warning(f"and at least {len(lines) - limit} more warnings like these")
        return [*lines[:limit], rest]

    def list_causes(self, kinds: Counter[str]) -> list[str]:
        lines = []
        for kind, count in kinds.most_common():
            line = self.first[kind]
            if count > 1:
                line = Note(f"{line} (and {count - 1} more like it)", is_warning=is_warning(line))
            lines.append(line)
        return lines
