"""Recovers the facts from the lines of a recipe before 0.5.0, which wrote only sentences."""

import re

from fedtrain.contract import DataFacts

# A recipe indents what it quotes from a record.
_PEOPLE = re.compile(r"(?!\s).*?\b(\d{1,15}) records? of (\d{1,15}) (?:people|person)\b")
_SKIPPED = re.compile(r"(?!\s).*?\bskipped (\d{1,15})\b")
_SENTENCES = re.compile(r"warning: (\d{1,15}) sentences count as different people")
_DOCUMENTS = re.compile(r"(\d{1,15}) documents count as different people")
_UNUSED_ID = re.compile(r"warning: \".*\" looks like a person's ID")
_UNKNOWN_LABELS = re.compile(r"(?!\s).*?\bunknown (?:label|tag)", re.IGNORECASE)


def convert(line: str) -> DataFacts:
    counts = _PEOPLE.match(line)
    return DataFacts(
        records=int(counts[1]) if counts else None,
        people=int(counts[2]) if counts else None,
        skipped=_find_number(_SKIPPED, line),
        sentences=_find_number(_SENTENCES, line) or 0,
        documents=_find_number(_DOCUMENTS, line) or 0,
        unused_ids=int(_UNUSED_ID.match(line) is not None),
        unknown_labels=int(_UNKNOWN_LABELS.match(line) is not None),
        warnings=int(line.startswith("warning: recipe.data.")),
    )


def _find_number(pattern: re.Pattern[str], line: str) -> int | None:
    found = pattern.match(line)
    return int(found[1]) if found else None
