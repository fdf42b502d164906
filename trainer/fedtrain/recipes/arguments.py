"""Reads a recipe's command line, whose options follow from the recipe's row."""

import argparse
import functools
import math
from collections.abc import Sequence
from typing import Any

from fedtrain.contract import (
    DOCUMENT_ROLE,
    EVALUATE_ONLY,
    RECIPES,
    RecipeOption,
    check_templates,
    name_field,
)
from fedtrain.errors import ContractError


def parse_arguments(recipe: str, argv: Sequence[str] | None) -> dict[str, Any]:
    """The fields of `Settings` that a command line gives. A recipe refuses another's options."""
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
        dest="columns",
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
        field = option.outside or f"recipe.{name_field(setting)}"
        add(option.name, help=f"the value of {field}", **_declare(option))
    given = vars(parser.parse_args(argv))
    for option in info.options.values():
        if option.kind in ("list", "map"):
            name = option.name.removeprefix("--").replace("-", "_")
            try:
                given[name] = option.read(given[name])
            except ValueError as error:
                parser.error(str(error))
    if info.has_tags:
        given["columns"] = [pair for pair in given["columns"] if pair[0] != DOCUMENT_ROLE]
    roles = {role for role, _ in given["columns"]}
    _check_columns(recipe, roles)
    try:
        check_templates(info, given.get("templates", {}), roles)
    except ValueError as error:
        raise ContractError("BadRecipe", f"recipe.data.templates: {error}") from None
    return given


def _declare(option: RecipeOption) -> dict[str, Any]:
    match option.kind:
        case "flag":
            return {"action": "store_true"}
        case "text":
            return {"type": str, "default": option.default}
        case "count":
            return {"type": _parse_size, "default": option.default}
        case "number":
            return {"type": functools.partial(_parse_number, option), "default": option.default}
    return {"action": "append", "default": [], "metavar": "JSON"}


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


def _parse_number(option: RecipeOption, text: str) -> float:
    lowest, highest = option.bounds
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not lowest <= number <= highest:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from {lowest} to {highest}")
    return number
