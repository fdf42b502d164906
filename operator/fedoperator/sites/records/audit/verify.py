"""Finds the lines of an audit log that were changed, removed or inserted."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from fedoperator.sites.records.audit import log
from fedoperator.sites.records.audit.log import Entry, Mark


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The outcome of a check. The log is intact if there are no `problems`; `notes` are things
    that can also happen to an untouched log."""

    entries: list[Entry]
    last: Mark
    problems: list[str]
    notes: list[str]


def verify(
    lines: Iterable[bytes], marks: Mapping[str, Mark], sink: Callable[[Entry], None] | None = None
) -> Verdict:
    """Check the chain, and that it has each of the `marks`, whose keys say who holds them. A `sink`
    gets the entries in place of the verdict, so that a long log need not fit into memory.

    Read the marks before the lines, because the agent may be appending.
    """
    entries, problems, notes = list[Entry](), list[str](), list[str]()
    last, seen, stray, position = log.START, set[Mark](), list[bytes](), 0
    marked, sink = {mark.number for mark in marks.values()}, sink or entries.append
    for position, line in enumerate(lines, 1):
        if (entry := log.parse(line)) is None:
            stray.append(line)
            continue
        digest = log.hash_line(b"\n".join(stray)) if stray else None
        if entry["event"] == log.TORN_LINE and entry.get("digest") != digest:
            problems.append(f"the incomplete line before line {position} was changed or removed")
        elif entry["event"] != log.TORN_LINE and stray:
            problems.append(f"line {position - len(stray)} is not an entry")
        if entry["number"] != last.number + 1 or entry["previous"] != last.digest:
            problems.append(_explain_break(last, entry, position))
        if entry["event"] == log.MISMATCH:
            problems.append(
                f"at {entry['time']}, the agent found that the log lacked the entry "
                f"{entry.get('expected')}"
            )
        last, stray = Mark(entry["number"], log.hash_line(line)), []
        sink(entry)
        if last.number in marked:
            seen.add(last)
    if stray:
        notes.append(
            f"line {position - len(stray) + 1} is incomplete, as after a crash; the agent acts "
            "only on complete entries, and will continue below it"
        )
    numbers = {mark.number for mark in seen}
    for holder, mark in marks.items():
        if mark not in seen:
            fault = "was changed" if mark.number in numbers else "is missing"
            problems.append(f"entry {mark.number} {fault}, according to {holder}")
    held = max((mark.number for mark in marks.values()), default=0)
    if held < last.number:
        notes.append(f"nothing holds the digest of entry {last.number}, so the end is unchecked")
    return Verdict(entries=entries, last=last, problems=problems, notes=notes)


def _explain_break(last: Mark, entry: Entry, position: int) -> str:
    number, expected = entry["number"], last.number + 1
    if number == expected + 1:
        return f"entry {expected} is missing before line {position}"
    if number > expected:
        return f"entries {expected} to {number - 1} are missing before line {position}"
    if number < expected:
        return f"line {position} has entry {number} instead of {expected}"
    return f"entry {last.number} was changed, according to line {position}"
