"""Shows the entries of an audit log as a table or as CSV.

Any value may come from the coordinator or a script, so none is trusted to have its usual type.
"""

import csv
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import TextIO

from fedoperator.common import escape
from fedoperator.common.formatting import pluralize, truncate
from fedoperator.sites.records.audit import sentences, trained_files, uploads
from fedoperator.sites.records.audit.log import Entry
from fedtrain.contract import format_epsilon

TABLE_HEADS = ("entry", "time (UTC)", "event", "consent", "round", "bytes", "digest", "details")
CSV_HEADS = (
    *("number", "time", "event", "training", "uid", "participant", "role", "round", "bytes"),
    *("digest", "epsilon", "metrics", "details", "previous", "summary"),
)
SHEET_HEADS = (
    *("Entry", "Time (UTC)", "Training", "Participant", "Round", "Event", "What happened"),
    *("Bytes sent", "Epsilon so far", "Protection", "Training ID", "Digest", "Who"),
)

_LEFT_OUT_OF_TABLE = frozenset(
    {*CSV_HEADS, "allow", "give", "leaves", "scripts", "command", "model", "attempt", "receipt"}
    | {"files", "steps", "parameters", "budget", "protection", "holders", "shown", "asked"}
    | {"dataFiles", "fileCount", "fileBytes", "listedIn", "imagesDigest", "author"}
)
_DIGEST_DIGITS = 12
_DETAILS_LIMIT = 200

# A spreadsheet that expects semicolons splits a cell at them, whatever the quotes say.
_FORMULA_START = re.compile(r"(^|;)(?=[\s\"]*[-+=@\uff0b\uff0d\uff1d\uff20])")


def build_row(entry: Entry) -> list[str]:
    """The cells under TABLE_HEADS, which are safe for a terminal."""
    names = (entry.get("training"), entry.get("participant"))
    cells = (
        entry["number"],
        format_time(entry),
        entry["event"],
        ".".join(str(name) for name in names if name),
        entry.get("round", ""),
        entry.get("bytes", ""),
        _shorten_digest(entry),
        ", ".join(_list_details(entry)),
    )
    row = [truncate(escape.line(str(cell)), _DETAILS_LIMIT) for cell in cells]
    # The author is never cut off, and comes last, so that a typed name cannot pass for the terms.
    row[-1] = ", ".join(filter(None, (row[-1], sentences.describe_author(entry))))
    return row


def write_csv(entries: Iterable[Entry], file: TextIO) -> None:
    """Write every field of the entries; those without a column go into `details` as JSON."""
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(CSV_HEADS)
    for entry in entries:
        details = {name: value for name, value in entry.items() if name not in CSV_HEADS}
        cells = {**entry, "details": details, "summary": sentences.describe(entry)}
        writer.writerow(_format_cell(cells.get(head)) for head in CSV_HEADS)


def write_sheet(entries: Iterable[Entry], file: TextIO) -> None:
    """Write a CSV for people, with one plain value in each cell and no message of a script."""
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(SHEET_HEADS)
    for entry in entries:
        sent = entry if entry["event"] == uploads.EVENT else {}
        cells = (
            entry["number"],
            format_time(entry),
            *map(entry.get, ("training", "participant", "round", "event")),
            sentences.describe(entry),
            *map(sent.get, ("bytes", "epsilon")),
            sentences.describe_protection(entry) if sent.get("role") == "Train" else None,
            *map(entry.get, ("uid", "digest")),
            sentences.describe_author(entry),
        )
        writer.writerow(map(_format_cell, cells))


def format_time(entry: Entry) -> str:
    return str(entry["time"][:19].replace("T", " "))


def _list_details(entry: Entry) -> Iterator[str]:
    if "role" in entry:
        yield str(entry["role"])
    if "fileCount" in entry:
        yield from _list_files(entry)
    allow, give = entry.get("allow"), entry.get("give")
    data = _look_up(give, "env", "DATA") or _look_up(give, "data", "claimName")
    until = _look_up(allow, "until")
    if isinstance(epsilon := entry.get("epsilon"), float):
        is_spent = entry["event"] == uploads.EVENT and 0 <= epsilon < 1e9
        epsilon = format_epsilon(epsilon, 3) if is_spent else f"{epsilon:.15g}"
    shown = {"epsilon": epsilon, "data": data, "until": until and str(until)[:10]}
    shown["purpose"] = _look_up(entry, "shown", "purpose")
    shown |= {name: value for name, value in entry.items() if name not in _LEFT_OUT_OF_TABLE}
    metrics = entry.get("metrics")
    for name, value in (*shown.items(), *(metrics.items() if isinstance(metrics, dict) else ())):
        if value is not None:
            yield f"{name} {_format_value(value)}"


def _list_files(entry: Entry) -> Iterator[str]:
    yield pluralize(uploads.read_count(entry, "fileCount"), "file")
    if "imagesDigest" in entry:
        yield f"images {_shorten_digest(entry, 'imagesDigest')}"
    if "listedIn" in entry:
        yield f"as in entry {entry['listedIn']}"
    for file in trained_files.list_files(entry):
        yield f"{file.get('name')} ({file.get('size')} bytes, {_shorten_digest(file)})"


def _shorten_digest(owner: Entry, key: str = "digest") -> str:
    return str(owner.get(key, "")).split(":", 1)[-1][:_DIGEST_DIGITS]


def _look_up(value: object, *path: str) -> object:
    for name in path:
        value = value.get(name) if isinstance(value, Mapping) else None
    return value


def _format_value(value: object) -> str:
    if isinstance(value, list):
        return " ".join(map(str, value))
    return f"{value:.4g}" if isinstance(value, float) else str(value)


def _format_cell(value: object) -> str:
    """A cell that a spreadsheet never takes for a formula."""
    if value is None or value == {}:
        return ""
    if isinstance(value, int | float):
        return str(value)
    text = value if isinstance(value, str) else json.dumps(value)
    return _FORMULA_START.sub(r"\1'", escape.line(text))
