"""Reads the files of an export for its card. A script or a coordinator may publish any text."""

import json
from pathlib import Path
from typing import Any

from fedtrain.contract import RECIPE_FILE, RECIPE_OPTIONS, THINKING


def read_object(file: Path) -> dict[str, Any]:
    try:
        return as_dict(json.loads(file.read_text(encoding="utf-8")))
    except (FileNotFoundError, ValueError, RecursionError):
        return {}


def as_dict(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def list_arguments(export: Path) -> list[str]:
    """The arguments with which the recipe read its records."""
    words = read_object(export / RECIPE_FILE).get("arguments")
    return list(map(str, words)) if isinstance(words, list) else []


def read_thinking(export: Path) -> bool | None:
    """The value of `enable_thinking`, if the recipe has set it."""
    option, words = RECIPE_OPTIONS["thinking"], list_arguments(export)
    return next((on for name, on in THINKING.items() if option.write(name)[0] in words), None)


def read_template(export: Path) -> str:
    """The text of the chat templates, to search in. It is empty if there is none."""
    file = export / "chat_template.jinja"
    if file.exists():
        return file.read_text(encoding="utf-8", errors="replace")
    return str(read_object(export / "tokenizer_config.json").get("chat_template") or "")
