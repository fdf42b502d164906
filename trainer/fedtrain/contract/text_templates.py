"""recipe.data.templates: texts with placeholders, such as "{question}: {answers.text.0}".

A placeholder is only a column's name, followed by keys and positions. So the columns are known
before any file is opened, no code runs, and one record cannot affect another.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Self

from fedtrain.contract.recipes import RecipeInfo

TEMPLATE_ROLES = ("prompt", "completion", "text")
MAX_PLACEHOLDERS = 32
_MAX_NAME = 256
_NOT_IN_NAME = re.compile(r'[{}"=\x00-\x1f\ud800-\udfff]')
_TOKEN = re.compile(r"\{\{|\}\}|\{(?P<name>[^{}]*)\}|[{}]|[^{}]+")
_USE_NAME = "use a name such as question or answers.text.0"
_ESCAPE = "write {{ and }} for braces that are text"


@dataclass(frozen=True, slots=True)
class TextTemplate:
    """`literals` has the fixed text before each of the `placeholders`, and after the last."""

    literals: tuple[str, ...]
    placeholders: tuple[str, ...]

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raises ValueError, whose message lacks its subject."""
        if re.search(r"[\x00\ud800-\udfff]", text):
            raise ValueError("has characters that are not text; check its encoding")
        literals, placeholders = [""], list[str]()
        for token in _TOKEN.finditer(text):
            if token["name"] is not None:
                _check_name(token["name"], f"{_USE_NAME}, or {_ESCAPE}")
                placeholders.append(token["name"])
                literals.append("")
            elif token[0] in ("{", "}"):
                raise ValueError(f"has a single {token[0]} at character {token.end()}; {_ESCAPE}")
            elif token[0] in ("{{", "}}"):
                literals[-1] += token[0][0]
            else:
                literals[-1] += token[0]
        if not placeholders:
            raise ValueError("has no placeholder; name a column in single braces, as in {question}")
        if len(placeholders) > MAX_PLACEHOLDERS:
            raise ValueError(f"has more than {MAX_PLACEHOLDERS} placeholders; use fewer")
        return cls(tuple(literals), tuple(placeholders))

    def __str__(self) -> str:
        first, *others = (one.replace("{", "{{").replace("}", "}}") for one in self.literals)
        pairs = zip(self.placeholders, others, strict=True)
        return first + "".join(f"{{{name}}}{literal}" for name, literal in pairs)


def is_placeholder_name(name: str) -> bool:
    has_column = bool(name.partition(".")[0].strip())
    return has_column and len(name) <= _MAX_NAME and not _NOT_IN_NAME.search(name)


def _check_name(name: str, remedy: str = _USE_NAME) -> None:
    if not is_placeholder_name(name):
        raise ValueError(f"cannot have {name[:40]!r} as a placeholder; {remedy}")


def list_placeholders(templates: Mapping[str, str]) -> list[str]:
    """Each placeholder of the templates once, beginning with those of the prompt."""
    parsed = (TextTemplate.parse(templates[role]) for role in TEMPLATE_ROLES if role in templates)
    return list(dict.fromkeys(name for one in parsed for name in one.placeholders))


def has_several_fields(templates: Mapping[str, str]) -> bool:
    """Whether any template can have an empty field without being empty as a whole."""
    return any(len(set(TextTemplate.parse(text).placeholders)) > 1 for text in templates.values())


def find_revealed_answer(
    templates: Mapping[str, str], columns: Mapping[str, str], answer_role: str
) -> str | None:
    """The placeholder from which a model could copy its whole `label` or `completion`, if any.

    Only equal names count, because a table may have both `q` and `q.1` as columns.
    """
    input_role = "text" if answer_role == "label" else "prompt"
    if input_role not in templates:
        return None
    shown = TextTemplate.parse(templates[input_role]).placeholders
    if answer_role in templates:
        answers = TextTemplate.parse(templates[answer_role]).placeholders
        return answers[0] if set(map(_fold, answers)) <= set(map(_fold, shown)) else None
    answer = _fold(columns.get(answer_role, answer_role))  # By default, a role names its column.
    return next((name for name in shown if _fold(name) == answer), None)


def _fold(name: str) -> str:
    return " ".join(name.casefold().replace("_", " ").replace("-", " ").split())


def list_column_roles(info: RecipeInfo, templated: Collection[str]) -> list[str]:
    """The roles that columns may still have beside templates for the roles `templated`."""
    taken = set(templated)
    if taken.intersection(info.context):  # The template has all that the model reads.
        taken.add("context")
    return [one for one in info.roles if one not in taken and info.can_combine({*templated, one})]


def check_templates(info: RecipeInfo, templates: Mapping[str, str], named: Collection[str]) -> None:
    """Raise ValueError unless a recipe can use `templates` beside columns for the roles `named`."""
    if not templates:
        return
    known = [role for role in TEMPLATE_ROLES if role in info.roles and "templates" in info.settings]
    for role, text in templates.items():
        if role not in known:
            raise ValueError(f"this recipe has no template for {role[:40]!r}; remove it")
        try:
            TextTemplate.parse(text)
        except ValueError as error:
            raise ValueError(f"{role} {error}") from None
    for role in (*templates, *named):
        if not info.can_combine({*templates, role}):
            raise ValueError(f"{role} does not fit; use only one of {info.describe_columns()}")
    for role in sorted(set(named).difference(list_column_roles(info, templates))):
        if role in templates:
            raise ValueError(f"{role} has both a template and a column; remove one")
        raise ValueError("context cannot follow a template; add its columns as placeholders")


def rename_placeholders(templates: Mapping[str, str], names: Mapping[str, str]) -> dict[str, str]:
    """The templates with new `names` for some placeholders. Raises ValueError for a bad name."""
    for name in names.values():
        _check_name(name)
    renamed = {}
    for role, text in templates.items():
        template = TextTemplate.parse(text)
        placeholders = tuple(names.get(name, name) for name in template.placeholders)
        renamed[role] = str(replace(template, placeholders=placeholders))
    return renamed


def split_renames(
    info: RecipeInfo, templates: Mapping[str, str], pairs: Iterable[tuple[str, str]]
) -> tuple[dict[str, str], list[tuple[str, str]]]:
    """Divide the values of `--column OLD=NEW` into new names of placeholders, and all others.

    OLD may be the start of several placeholders, as `options` is of `options.A`. In braces, it is
    exactly one, even if a column can have a role of that name. Raises ValueError.
    """
    placeholders, roles = list_placeholders(templates), list_column_roles(info, templates)
    names, others = dict[str, str](), list[tuple[str, str]]()
    for old, new in pairs:
        start = old.removeprefix("{").removesuffix("}")
        meant = [name for name in placeholders if f"{name}.".startswith(f"{start}.")]
        if start != old:
            meant = [name for name in meant if name == start]
        if old in roles or not meant:
            others.append((old, new))
            continue
        for name in meant:
            if name in names:
                raise ValueError(f"renames {name!r} twice; remove one")
            names[name] = new + name.removeprefix(start)
            _check_name(names[name])
    return names, others
