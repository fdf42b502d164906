"""Records which branches of the chart's conditionals a rendering takes, by marks in the chart's
templates.

Each `if`, `with`, `range` and `else` gets a mark. A conditional without an `else` gets an `else`
with a mark. The marks in a rendering show the branches that helm took.

Named templates (`define`) get no marks, because their output becomes part of other texts; named
templates have tests of their own. Tests need to cover only the body of a `range`, not an empty
list, because the schema decides whether the list may be empty.
"""

import pathlib
import re
import shutil
from collections.abc import Iterator

_ACTION = re.compile(r"\{\{(-?)\s*(if|with|range|else|end|define|block)\b[^}]*\}\}")
_MARK = re.compile(r" ?#~([\w./]+:\d+:(?:yes|no))~")
"""A mark is a YAML comment, so that helm accepts the template with its marks."""


def marked(chart: pathlib.Path, copy: pathlib.Path) -> set[str]:
    """Copy the chart, and mark each branch of its conditionals. Returns all marks, as file:line:yes
    and file:line:no.
    """
    shutil.copytree(chart, copy, ignore=shutil.ignore_patterns("__pycache__"))
    templates, marks = copy / "templates", set()
    for file in sorted(templates.rglob("*.yaml")):
        name, text = str(file.relative_to(templates)), file.read_text()
        changed = "".join(_with_marks(name, text))
        file.write_text(changed)
        marks |= set(_MARK.findall(changed))
    return marks


def _with_marks(name: str, text: str) -> Iterator[str]:
    done, opened, named = 0, [], 0
    for action in _ACTION.finditer(text):
        before, word = text[done : action.start()], action[2]
        done = action.end()
        yield before
        line = text.count("\n", 0, action.start()) + 1
        if word in ("define", "block"):
            opened.append((line, word, False))
            named += 1
        elif word == "else" and not named:
            # `marked` does not support `else if`, because no template has one.
            assert " if " not in action[0], f"{name}:{line}: else if"
            opener, kind, _ = opened.pop()
            opened.append((opener, kind, True))
            yield f"{action[0]} #~{name}:{opener}:no~"
            continue
        elif word == "end":
            opener, kind, otherwise = opened.pop()
            if kind in ("define", "block"):
                named -= 1
            elif not named and not otherwise and kind != "range":
                yield f"{{{{{action[1]} else }}}} #~{name}:{opener}:no~"
        elif word != "else":
            opened.append((line, word, False))
            if not named:
                yield f"{action[0]} #~{name}:{line}:yes~"
                continue
        yield action[0]
    yield text[done:]


def passed(rendered: str) -> tuple[str, set[str]]:
    """The rendered chart without its marks, and the set of the marks that it had."""
    return _MARK.sub("", rendered), set(_MARK.findall(rendered))
