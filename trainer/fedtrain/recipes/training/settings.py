"""The recipe's settings: its command line says what is read, the task's parameters how to train."""

import argparse
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.contract import (
    DOCUMENT_ROLE,
    EVALUATE_ONLY,
    RECIPE_OPTIONS,
    RECIPES,
    count_drawn,
    name_field,
)
from fedtrain.errors import ContractError

SCHEDULES = ("Constant", "Linear", "Cosine")
_MAX_STEPS = 1_000_000_000
"""A round has a number of steps, even if the clock ends it."""


def parse_arguments(recipe: str, argv: Sequence[str] | None = None) -> argparse.Namespace:
    """Read the command line of a recipe, which refuses the options of any other."""
    info = RECIPES[recipe]
    parser = argparse.ArgumentParser(
        prog=f"python -m {info.module}",
        description=f"This recipe {info.purpose}.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--files", action="append", default=[], metavar="GLOB", help="files to train on")
    add("--test-files", action="append", default=[], metavar="GLOB", help="files to evaluate on")
    add("--hold-out", type=float, default=0.0, metavar="SHARE", help="records to evaluate on")
    add(
        "--column",
        action="append",
        default=[],
        type=_parse_column,
        metavar="ROLE=NAME",
        help="the column that has a role, such as prompt=diagnosis",
    )
    one_each = f"nobody has two {info.records}. {info.records_note}".rstrip(". ")
    add("--one-record-per-patient", action="store_true", help=one_each)
    add(EVALUATE_ONLY, action="store_true", help="score the model as it is, and never train")
    add("--lora", action="store_true", help="train a LoRA adapter instead of all weights")
    for setting, option in info.options.items():
        kinds: dict[str, Any] = {
            "flag": {"action": "store_true"},
            "text": {"type": str},
            "count": {"type": _parse_size},
        }
        how = kinds.get(option.kind, {"action": "append", "default": [], "metavar": "JSON"})
        add(option.name, help=f"the value of recipe.{name_field(setting)}", **how)
    args = parser.parse_args(argv)
    for option in info.options.values():
        if option.kind in ("list", "map"):
            name = option.name.removeprefix("--").replace("-", "_")
            try:
                setattr(args, name, option.read(getattr(args, name)))
            except ValueError as error:
                parser.error(str(error))
    if info.has_tags:
        args.column = [(role, name) for role, name in args.column if role != DOCUMENT_ROLE]
    _check_columns(recipe, {role for role, _ in args.column})
    return args


def _check_columns(recipe: str, roles: set[str]) -> None:
    info = RECIPES[recipe]
    if unknown := roles - set(info.roles):
        problem = f"{min(unknown)} is not one of {', '.join(info.roles)}"
    elif not info.can_combine(roles):
        problem = f"name either {info.describe_columns()}"
    else:
        return
    raise ContractError("BadRecipe", f"recipe.data.columns: {problem}")


def _parse_column(text: str) -> tuple[str, str]:
    role, _, name = text.partition("=")
    if not role or not name:
        raise argparse.ArgumentTypeError(f"{text!r} is not ROLE=NAME, such as prompt=diagnosis")
    return role, name


def _parse_size(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


@dataclass(frozen=True, slots=True, kw_only=True)
class Tuning:
    """The values of `spec.recipe` that arrive as a task's parameters.

    A round has `steps` steps, or lasts `seconds`, or else makes `epochs` passes over the records.
    """

    steps: int | None
    seconds: float | None
    epochs: float
    rounds: int
    batch_size: int
    learning_rate: float
    max_length: int
    warmup: float
    schedule: str
    gradient_checkpointing: bool
    packing: bool
    fsdp: bool
    quantization: str | None
    lora_alpha: float | None
    target_modules: tuple[str, ...]
    adapter: Path | None = None
    """An exported adapter, whose layers the model gets instead of those that the settings name."""

    def find_position(self, rounds: int, available: int) -> int:
        """How many records `rounds` rounds train on at most, counting repeated ones."""
        steps = self.steps if self.seconds is None else _MAX_STEPS
        return count_drawn(
            rounds, available, steps=steps, epochs=self.epochs, batch_size=self.batch_size
        )

    def count_most_records(self, available: int) -> int:
        """How many records the longest round trains on, which rounding can make a later one."""
        if self.steps is None and self.seconds is None:
            return math.ceil(self.epochs * available)
        return self.find_position(1, available)

    def scale_learning_rate(self, step: int, total: int) -> float:
        """The factor of the learning rate after `step` of `total` steps, as in Transformers."""
        warmup = math.ceil(self.warmup * total)
        if step < warmup:
            return step / warmup
        progress = min(1.0, (step - warmup) / max(1, total - warmup))
        if self.schedule == "Linear":
            return 1 - progress
        if self.schedule == "Cosine":
            return (1 + math.cos(math.pi * progress)) / 2
        return 1.0


def read_tuning(recipe: str, parameters: Mapping[str, Any], *, lora: bool) -> Tuning:
    """Read a task's parameters; the defaults are those of the recipe's row.

    Raises ContractError (BadParameter) for a name that the recipe does not know, or a value that it
    cannot train with.
    """
    info = RECIPES[recipe]
    known = {*info.settings, "seconds", "rounds"} - {*RECIPE_OPTIONS, "duration"}
    if unknown := parameters.keys() - known:
        message = f"{min(unknown)}: the recipe {recipe} has no such setting; remove it"
        raise ContractError("BadParameter", f"{message}, or use a newer image")
    defaults = {**info.settings, "rounds": 1, "learningRate": info.choose_learning_rate(lora=lora)}

    def read(name: str, *, whole: bool = False) -> Any:
        value = parameters.get(name, defaults.get(name))
        if value is None:
            return None
        if type(value) not in (int, float) or not 0 < value < math.inf or (whole and value % 1):
            raise _bad_parameter(name, value, f"use a positive {'integer' if whole else 'number'}")
        return int(value) if whole else value

    def read_flag(name: str) -> bool:
        value = parameters.get(name, defaults.get(name, False))
        if not isinstance(value, bool):
            raise _bad_parameter(name, value, "use true or false")
        return value

    lengths = [name for name in ("epochs", "seconds", "steps") if name in parameters]
    if len(lengths) > 1:
        raise _bad_parameter(
            lengths[0], parameters[lengths[0]], f"set only one of {', '.join(lengths)}"
        )
    warmup, schedule = (parameters.get(name, defaults[name]) for name in ("warmup", "schedule"))
    if type(warmup) not in (int, float) or not 0 <= warmup <= 1:
        raise _bad_parameter("warmup", warmup, "use a fraction of all steps, from 0 to 1")
    if schedule not in SCHEDULES:
        raise _bad_parameter("schedule", schedule, f"use one of {', '.join(SCHEDULES)}")
    quantization = parameters.get("quantization")
    if quantization is not None and (quantization != "NF4" or not lora or read_flag("fsdp")):
        raise _bad_parameter("quantization", quantization, "use NF4, with LoRA and without fsdp")
    modules = parameters.get("targetModules", ())
    if not isinstance(modules, list | tuple) or not all(isinstance(one, str) for one in modules):
        raise _bad_parameter(
            "targetModules", modules, "use a list of names, such as [q_proj, v_proj]"
        )
    return Tuning(
        steps=read("steps", whole=True),
        seconds=read("seconds"),
        epochs=read("epochs"),
        rounds=read("rounds", whole=True),
        batch_size=read("batchSize", whole=True),
        learning_rate=read("learningRate"),
        max_length=read("maxLength", whole=True),
        warmup=warmup,
        schedule=schedule,
        gradient_checkpointing=read_flag("gradientCheckpointing"),
        packing=read_flag("packing"),
        fsdp=read_flag("fsdp"),
        quantization=quantization,
        lora_alpha=read("loraAlpha"),
        target_modules=tuple(modules),
    )


def _bad_parameter(name: str, value: Any, remedy: str) -> ContractError:
    return ContractError("BadParameter", f"{name}: the recipe cannot use {value!r}; {remedy}")
