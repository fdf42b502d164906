"""Sets the variable `enable_thinking` of a chat template, and finds out what it is by default."""

import copy

from fedtrain.contract import THINKING
from fedtrain.errors import ContractError
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.template import ChatTemplate


def apply_thinking(tokenizer: Tokenizer, thinking: str | None, *, has_encoder: bool) -> Tokenizer:
    """The tokenizer that renders prompts as `recipe.thinking` says. Raises ContractError."""
    if thinking is None:
        return tokenizer
    if thinking not in THINKING:
        problem = f"{thinking!r} is not one of {', '.join(THINKING)}"
        raise ContractError("BadRecipe", f"recipe.thinking: {problem}")
    ChatTemplate(tokenizer).check()
    on, off = _make_up_prompts(tokenizer)
    if on == off or has_encoder:  # The recipe gives an encoder its text without a template.
        problem = "the base model has no chat template that reads enable_thinking"
        raise ContractError("BadRecipe", f"recipe.thinking: {problem}; remove the field")
    return set_thinking(tokenizer, THINKING[thinking])


def find_default_thinking(tokenizer: Tokenizer) -> bool | None:
    """The value that the template assumes, or None if no single value gives its usual prompt."""
    on, off = _make_up_prompts(tokenizer)
    if on == off:
        return None
    return {on: True, off: False}.get(_make_up_prompt(tokenizer))


def set_thinking(tokenizer: Tokenizer, thinks: bool) -> Tokenizer:
    """A copy of the tokenizer whose templates always get this value."""
    line = f"{{% set enable_thinking = {thinks} %}}\n"  # Jinja drops the line break.
    changed, source = copy.copy(tokenizer), tokenizer.chat_template
    if isinstance(source, dict):
        changed.chat_template = {name: line + text for name, text in source.items()}
    elif ChatTemplate(tokenizer).source:
        changed.chat_template = line + source
    return changed


def _make_up_prompts(tokenizer: Tokenizer) -> list[str | None]:
    """The same prompt with thinking and without."""
    return [_make_up_prompt(set_thinking(tokenizer, thinks)) for thinks in (True, False)]


def _make_up_prompt(tokenizer: Tokenizer) -> str | None:
    try:
        return ChatTemplate(tokenizer).make_up_prompt(None, "MadeUpQuestion")
    except UnusableRecord:  # The template may serve for plain texts, or else the records report it.
        return None
