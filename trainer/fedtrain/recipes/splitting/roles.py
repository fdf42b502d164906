"""Guesses from the names and values of a file's columns what a model should read and say."""

import itertools
import re
import string
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from fedtrain.recipes.data.column_report import LABEL_NAMES, PASSAGE_NAMES, PERSON_ID
from fedtrain.recipes.data.columns import normalize_name

Table = Mapping[str, Sequence[object]]
"""The first values of each column."""

_ANSWERS = ("final decision", "label desc", "answer idx", *LABEL_NAMES, "answers")
_PLAIN_ANSWERS = (
    *("label", "labels", "target", "answer", "answers", "response", "completion", "output"),
)
"""Unlike `category` or `diagnosis`, these names say that a column is what a model should learn."""
_QUESTIONS = (
    *("prompt", "instruction", "question", "query", "query text", "text", "sentence", "text1"),
    *("sentence1", "question1", "premise", "content", "input"),
)
_CHOICES = ("options", "choices")
_PARTS = (*PASSAGE_NAMES, "context text", "text2", "sentence2", "question2", "hypothesis")
_ID = re.compile(r"(.* )?(id|idx|index|key)")
_LONGEST_LABEL = 60


@dataclass(frozen=True, slots=True)
class Roles:
    """The fields of `SplitRequest` with these names."""

    columns: dict[str, str]
    context: list[str] = field(default_factory=list)
    templates: dict[str, str] = field(default_factory=dict)


def has_labels(values: Sequence[object]) -> bool:
    """Whether a column's values are short texts that recur."""
    filled = [value for value in values if value]
    if not all(isinstance(one, str | bool) and len(str(one)) <= _LONGEST_LABEL for one in filled):
        return False
    return 0 < 5 * len(set(filled)) <= len(filled)


def _find_longest(table: Table, names: Iterable[str]) -> str | None:
    sizes = {name: sum(len(one) for one in table[name] if isinstance(one, str)) for name in names}
    return max(sizes, key=sizes.__getitem__, default=None)


def guess_roles(table: Table) -> Iterator[Roles]:
    """The likelier guess first, or none unless exactly one column could be the answer."""
    names = {normalize_name(name): name for name in table}

    def find(usual: Iterable[str]) -> list[str]:
        return [names[one] for one in usual if one in names]

    free = find(one for one in names if not (_ID.fullmatch(one) or PERSON_ID.fullmatch(one)))
    answers = find(_ANSWERS)
    unclaimed = [name for name in free if name not in answers]
    question = next(iter(find(_QUESTIONS)), None) or _find_longest(table, unclaimed)
    context = [name for name in find((*_PARTS, *_CHOICES)) if name != question]
    others = [name for name in free if name not in (question, *context)]
    if not find(_PLAIN_ANSWERS):
        answers = list(dict.fromkeys([*answers, *others]))
    if question is None or len(answers) != 1:
        return
    (answer,) = answers
    is_named = bool(find((*_QUESTIONS, *_ANSWERS)))
    if not is_named and (has_labels(table[question]) or not has_labels(table[answer])):
        return  # Either of the two could be the answer to the other.
    letters = find(itertools.takewhile(names.__contains__, string.ascii_lowercase))
    letters = [name for name in letters if name not in (question, answer)]
    is_choice = len(letters) > 1 or bool(find(_CHOICES))
    if has_labels(table[answer]) and not is_choice:
        yield Roles({"text": question, "label": answer}, context)
    columns, templates = {"prompt": question, "completion": answer}, {}
    if len(letters) > 1:
        lines = [f"{{{name}}}" for name in (columns.pop("prompt"), *context)]
        lines += [f"{letter}. {{{letter}}}" for letter in letters]
        templates["prompt"], context = "\n".join(lines), []
    first = next(filter(None, table[answer]), None)
    if normalize_name(answer) == "answers" and (steps := _find_first_text(first)):
        templates["completion"] = f"{{{columns.pop('completion')}{steps}}}"
    yield Roles(columns, context, templates)


def _find_first_text(value: object) -> str:
    """The steps to the first of several right answers, such as `.0.text`."""
    if isinstance(value, list) and value:
        return f".0{_find_first_text(value[0])}"
    if isinstance(value, dict) and "text" in value:
        return f".text{_find_first_text(value['text'])}"
    return ""
