"""Selects how a model's training read its records, so that `fedtrain predict` reads others alike.

The labels are not among these settings, because the model's config has them.
"""

import functools
from collections.abc import Iterable, Mapping
from typing import Any, Self

from pydantic import Field

from fedoperator.api.base import StatusModel
from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedtrain.contract import DOCUMENT_ROLE, RECIPE_OPTIONS, is_whole_length

_OPTIONS = ("--column", *(one.name for one in RECIPE_OPTIONS.values() if one.is_exported))
_PEOPLE = ("--column=patient=", f"--column={DOCUMENT_ROLE}=")
_SHORTEN = RECIPE_OPTIONS["shortenPrompts"].name
_PARAMETERS = ("maxLength", "quantization")


class RecipeSettings(StatusModel):
    """The recipe's arguments and parameters that decide what the model gets of a record."""

    name: str | None = None
    """The recipe, if the stored settings name it."""

    arguments: list[str] = Field(default_factory=list)
    parameters: dict[str, int | float | str] = Field(default_factory=dict)
    """The only float is `WHOLE_LENGTH`, whose meaning depends on the model."""

    @classmethod
    def select(
        cls,
        name: str,
        arguments: Iterable[str],
        parameters: Mapping[str, Any],
        *,
        has_budget: bool = False,
    ) -> Self:
        """The settings of a task, whose `arguments` are each `--flag` or `--option=value`."""
        kept = [word for word in arguments if word.partition("=")[0] in _OPTIONS]
        if has_budget and name == "SFT" and _SHORTEN not in kept:
            kept.append(_SHORTEN)  # A budget implies it, and a prediction has none.
        values = {key: parameters[key] for key in _PARAMETERS if key in parameters}
        return cls(
            name=name,
            arguments=[word for word in kept if not word.startswith(_PEOPLE)],
            parameters={
                key: one
                for key, one in values.items()
                if isinstance(one, int | str) or is_whole_length(one)
            },
        )

    @classmethod
    def from_training(
        cls, training: Training, participant: str | None = None, *, adapted: bool = False
    ) -> Self | None:
        """Those of a participant. By default, those that all participants have, or else those of
        `spec.recipe`. Returns None for a script, and raises UsageError for an unknown name."""
        spec = training.spec
        if (recipe := spec.recipe) is None:
            return None
        if participant is not None and participant not in spec.by_name:
            raise UsageError(f"{participant} is not a participant of {training.name}")
        parameters = spec.fine_tune_parameters if adapted else spec.script_parameters
        select = functools.partial(cls.select, recipe.name, has_budget=spec.budget is not None)
        first, *others = (
            select(recipe.build_arguments(one.recipe, lora=False), parameters)
            for one in spec.participants
            if participant in (None, one.name)
        )
        if all(other == first for other in others):
            return first
        return select(recipe.build_arguments(None, lora=False), parameters)
