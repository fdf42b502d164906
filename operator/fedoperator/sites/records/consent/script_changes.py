"""Says which scripts have changed since a consent, and shows how."""

import difflib
import itertools
from collections.abc import Iterator, Mapping
from pathlib import Path

from fedoperator.common import escape
from fedoperator.common.formatting import join_first, pluralize, truncate
from fedoperator.sites.records.consent import script_copies
from fedoperator.sites.records.consent.change import Change
from fedoperator.sites.records.consent.layout import quote
from fedoperator.sites.records.consent.script_copies import ScriptCopies

MAX_DIFF_LINES = 200
_MAX_FILES = 10
_MAX_LINE_LENGTH = 500
_MAX_COMPARED_LINES = 4000  # difflib needs quadratic time, or more

NO_COPY = "No copy of the version that you allowed exists, so read the whole file."


def compare(
    old: Mapping[str, str] | None, new: Mapping[str, str] | None, folder: Path, out: Path
) -> Iterator[Change]:
    """The differences between two sets of digests, of which `new` are those of the files in
    `folder`. out: the agent's --out."""
    if old is None or new is None:
        if new:
            text = "Your last consent has no digests of the scripts, so they may have changed."
            yield Change("Script", text)
        return
    names = [name for name in {**new, **old} if old.get(name) != new.get(name)]
    names.sort(key=lambda name: (name not in new, name not in old, name.count("/"), name))
    for name in names[:_MAX_FILES]:
        if name not in new:
            yield Change("Script", f"{_quote(name)} is no longer among the scripts.")
            continue
        verb = "has changed" if name in old else "is new"
        before = ScriptCopies(out).read(old[name]) if name in old else ""
        diff, note = _compare_file(before, folder / name, new[name])
        text = f"{_quote(name)} {verb} since your last consent."
        yield Change("Script", text, diff=diff, note=note)
    if more := [_quote(name) for name in names[_MAX_FILES:]]:
        count = pluralize(len(more), "more file")
        yield Change("Script", f"{count} changed, came or went: {join_first(more, 20)}.")


def _quote(name: str) -> str:
    return quote(truncate(name, 200))


def _compare_file(before: str | None, path: Path, digest: str) -> tuple[tuple[str, ...], str]:
    """The lines of the diff, and a note on what they leave out."""
    if not script_copies.may_show(path):
        return (), "It is not shown, because it may contain data."
    if before is None:
        return (), NO_COPY
    if (after := script_copies.read_text(path, digest)) is None:
        return (), "It is too large to show, is not text, or has changed again since the request."
    old, new = _split_lines(before), _split_lines(after)
    if max(len(old), len(new)) > _MAX_COMPARED_LINES:
        return (), "It has too many lines to compare, so read the whole file."
    lines = list(itertools.islice(difflib.unified_diff(old, new, lineterm="", n=2), 2, None))
    if not lines:
        return (), "Only the ends of its lines differ." if before else "It is empty."
    whole = [escape.line(line.expandtabs(4)) for line in lines[:MAX_DIFF_LINES]]
    shown = tuple(truncate(line, _MAX_LINE_LENGTH) for line in whole)
    is_cut = len(lines) > MAX_DIFF_LINES or list(shown) != whole
    return shown, "Only a part of the difference is shown, so read the file." if is_cut else ""


def _split_lines(text: str) -> list[str]:
    """Split where Python does. A lone carriage return ends a comment, but a form feed does not."""
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    return lines if lines[-1] else lines[:-1]
