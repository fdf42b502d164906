"""The lines with which a model card makes the model's input of several fields, as the recipe did.

They follow `recipes/data/composition.py`. Names and fixed words become only string literals.
"""

from collections.abc import Iterable

from fedtrain.cards.export_files import Export
from fedtrain.contract import RECIPE_OPTIONS, TextTemplate

_SHOW = r"""def show(value, between="\n"):
    if isinstance(value, dict):
        return "\n".join(f"{key}. {show(item)}" for key, item in value.items() if show(item))
    if isinstance(value, list):
        return between.join(filter(None, map(show, value)))
    text = str(value).lower() if isinstance(value, bool) else str(value)
    is_null = value is None or (isinstance(value, float) and text == "nan")
    return "" if is_null or text.isspace() else text
"""
_JOIN_CONTEXT = r'text = "\n\n".join(filter(None, (show(one, "\n\n") for one in record.values())))'


def write_literal(text: str) -> str:
    """Without backticks and line breaks, the literal cannot end the card's code block either."""
    return repr(text).replace("`", r"\x60")


def define_text(export: Export) -> list[str]:
    """The lines that define `text`, or none if the model reads a single column."""
    if (template := _find_template(export)) is not None:
        parts = [write_literal(template.literals[0])]
        for name, literal in zip(template.placeholders, template.literals[1:], strict=True):
            parts += f"show(record[{write_literal(name)}])", write_literal(literal)
        joined = " + ".join(part for part in parts if part != write_literal(""))
        return [*_define_record(template.placeholders), f"text = {joined}"]
    columns = [value.partition("=")[::2] for value in _list_values(export, "--column")]
    if context := [name for role, name in columns if role == "context"]:
        main = next((name for role, name in columns if role in ("prompt", "text")), "main text")
        return [*_define_record([main, *context]), _JOIN_CONTEXT]
    return []


def _list_values(export: Export, option: str) -> list[str]:
    start = f"{option}="
    return [word.removeprefix(start) for word in export.arguments if word.startswith(start)]


def _find_template(export: Export) -> TextTemplate | None:
    option = RECIPE_OPTIONS["templates"]
    try:
        templates = option.read(_list_values(export, option.name))
        text = templates.get("prompt") or templates.get("text")
        return TextTemplate.parse(text) if text else None
    except ValueError:  # No recipe has trained with it, and `predict` says what is wrong.
        return None


def _define_record(names: Iterable[str]) -> list[str]:
    examples = {write_literal(name): write_literal(f"Your {name}") for name in names}
    entries = ", ".join(f"{name}: {example}" for name, example in examples.items())
    comment = "# Join the fields as the training did. Each may be a text, a list, a dict or None."
    return ["", _SHOW, comment, f"record = {{{entries}}}"]
