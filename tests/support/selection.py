"""Decides from a test file's text whether the option `-m` can select one of its tests.

On a slow machine, each pytest worker needs a minute to import all test files, with torch and
MLflow, so it imports only those that may have a selected test.
"""

import functools
import itertools
import re
from collections.abc import Collection
from pathlib import Path

MARKS = (
    *("thorough", "processes", "system", "apiserver", "cluster", "gpu"),
    *("smoke", "promise", "stored"),
)
SYSTEM_FIXTURES = frozenset({"helm_program", "promtool", "reader"})
"""A test that uses one of these fixtures has the mark `system`."""


@functools.cache
def find_visible_marks(file: Path) -> set[str]:
    """The marks that a file's tests may have, judging by its text and its folder's fixtures."""
    text = file.read_text()
    found = {mark for mark in MARKS if f"pytest.mark.{mark}" in text}
    text += "".join(conftest.read_text() for conftest in file.parent.glob("conftest.py"))
    if re.search(rf"def \w+\([^)]*\b({'|'.join(SYSTEM_FIXTURES)})\b", text):
        found.add("system")
    return found


def find_common_marks(file: Path) -> set[str]:
    """Marks that all of a file's tests have."""
    whole = re.search(r"^pytestmark = (.*)", file.read_text(), re.MULTILINE)
    return set(re.findall(r"pytest\.mark\.(\w+)", whole[1])) if whole else set()


def find_hidden_marks(file: Path, marks: Collection[str]) -> list[str]:
    """Those of a test's marks by which `-m` would not find it."""
    return [mark for mark in MARKS if mark in marks and mark not in find_visible_marks(file)]


def is_selected(expression: str, marks: Collection[str]) -> bool:
    """Whether the option `-m` selects a test with `marks`. Its syntax is a part of Python's."""
    values = {name: name in marks for name in _list_names(expression)}
    return not expression or eval(expression, {"__builtins__": {}}, values)


def is_left_out(file: Path, expression: str) -> bool:
    """Whether `expression` selects no test, whichever of its possible marks it has."""
    visible, common = find_visible_marks(file), find_common_marks(file)
    if "promise" in visible:
        common.discard("release")  # so that the file is collected, and refused for that
    names = _list_names(expression) - common
    possible = [name for name in names if name in visible or name not in MARKS]
    return not any(
        is_selected(expression, {*common, *chosen})
        for count in range(len(possible) + 1)
        for chosen in itertools.combinations(possible, count)
    )


def _list_names(expression: str) -> set[str]:
    return set(re.findall(r"\w+", expression)) - {"and", "or", "not"}
