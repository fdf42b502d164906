"""Finds out what a chat template does with its variable `enable_thinking`."""

import copy

from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.template import ChatTemplate


def find_default_thinking(tokenizer: Tokenizer) -> bool | None:
    """The value that the template assumes, or None if no single value gives its usual prompt."""
    on, off = (_make_up_prompt(_set_variable(tokenizer, value)) for value in (True, False))
    if on == off:
        return None
    return {on: True, off: False}.get(_make_up_prompt(tokenizer))


def _set_variable(tokenizer: Tokenizer, thinks: bool) -> Tokenizer:
    """A copy of the tokenizer whose templates always get this value."""
    line = f"{{% set enable_thinking = {thinks} %}}\n"  # Jinja drops the line break.
    changed, source = copy.copy(tokenizer), tokenizer.chat_template
    if isinstance(source, dict):
        changed.chat_template = {name: line + text for name, text in source.items()}
    elif ChatTemplate(tokenizer).source:
        changed.chat_template = line + source
    return changed


def _make_up_prompt(tokenizer: Tokenizer) -> str | None:
    try:
        return ChatTemplate(tokenizer).make_up_prompt(None, "MadeUpQuestion")
    except UnusableRecord:  # The template may serve for plain texts, or else the records report it.
        return None
