"""Finds out what an export was trained for, and how its training read the records.

The model's config gives the recipe and the labels. The columns and lengths are in `RECIPE_FILE`,
and flags take precedence over it.
"""

import argparse
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from fedtrain.contract import (
    EVALUATE_ONLY,
    HEAD_CONFIG_FILE,
    RECIPE_FILE,
    RECIPE_OPTIONS,
    RECIPES,
    choose_answer_length,
)
from fedtrain.errors import ContractError
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.log import log
from fedtrain.recipes.training.settings import Tuning, parse_arguments, read_tuning

_ARCHITECTURES = {
    "TextClassification": ("ForSequenceClassification",),
    "TokenClassification": ("ForTokenClassification",),
    "SFT": ("ForCausalLM", "LMHeadModel", "ForConditionalGeneration"),
}
_FLAG_ROLES = {
    "TextClassification": ("text", "label"),
    "TokenClassification": ("text", "spans"),
    "SFT": ("prompt", "completion"),
}
"""The roles that `--text` and `--label` name."""
_INPUT_ROLES = {"text", "tokens", "prompt", "messages"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """What a recipe's constructor needs for an export. `base_digest` is None if it is unknown."""

    recipe: str
    args: argparse.Namespace
    tuning: Tuning
    base_digest: str | None


def read_json(path: Path) -> Any:
    try:
        return json.loads(path.read_text(encoding="utf-8"))
    except ValueError as error:
        raise ContractError("BadModel", f"{path} is not valid JSON") from error


def read_settings(export: Path, flags: argparse.Namespace) -> Settings:
    """Raises ContractError if the model is not a recipe's, or a setting is missing."""
    is_adapter = (export / CONFIG_FILE).exists()
    recipe, words = _identify(export, BASE_CONFIG_FILE if is_adapter else "config.json")
    file = flags.recipe_file or export / RECIPE_FILE
    stored = read_json(file) if file.exists() else None
    args = parse_arguments(recipe, [*(stored or {}).get("arguments", ()), *words, EVALUATE_ONLY])
    args.column = _merge_columns(recipe, args.column, flags)
    parameters = dict((stored or {}).get("parameters", {}))
    if stored is None:
        _require_flags(recipe, dict(args.column), flags)
        if recipe != "SFT":  # These recipes store their maxLength in the tokenizer.
            tokenizer = read_json(export / "tokenizer_config.json")
            parameters["maxLength"] = tokenizer.get("model_max_length")
    if flags.max_length:
        parameters["maxLength"] = flags.max_length
    if not is_adapter:  # Merging has dequantized the weights.
        parameters.pop("quantization", None)
    tuning = read_tuning(recipe, {k: v for k, v in parameters.items() if v}, lora=is_adapter)
    if recipe == "SFT":
        _set_generation(args, tuning, flags)
    elif flags.max_new_tokens or flags.system_prompt:
        message = "--max-new-tokens and --system-prompt are for generated text; omit them"
        raise ContractError("BadRecipe", message)
    return Settings(
        recipe=recipe,
        args=args,
        tuning=replace(tuning, adapter=export if is_adapter else None),
        base_digest=(stored or {}).get("baseDigest"),
    )


def _identify(export: Path, config_file: str) -> tuple[str, list[str]]:
    """The recipe that can run the model, and its arguments that follow from the model itself."""
    if (export / HEAD_CONFIG_FILE).exists():
        remedy = "join it with its base model first: fedtrain export FOLDER OUT --base BASE"
        raise ContractError("BadModel", f"{export} has only a head; {remedy}")
    config = read_json(export / config_file) if (export / config_file).exists() else {}
    is_multi = config.get("problem_type") == "multi_label_classification"
    words = RECIPE_OPTIONS["multiLabel"].write(is_multi)
    write_labels = RECIPE_OPTIONS["labels"].write
    if (export / "labels.json").exists():
        words += [*write_labels(read_json(export / "labels.json")), "--freeze-base"]
        return "TextClassification", words
    architecture = (config.get("architectures") or [""])[0]
    recipe = next((r for r, ends in _ARCHITECTURES.items() if architecture.endswith(ends)), None)
    if recipe == "SFT":
        return recipe, []
    names = config.get("id2label") or {}
    labels = [names[at] for at in sorted(names, key=int)]
    if recipe == "TokenClassification":
        labels = [name[2:] for name in labels if name.startswith("B-")]
    if recipe is None or not labels:
        kinds = "classifies texts, finds entities or generates text, as those of the recipes do"
        raise ContractError("BadModel", f"predict needs a model of Transformers that {kinds}")
    return recipe, [*words, *write_labels(labels)]


def _merge_columns(
    recipe: str, stored: Sequence[tuple[str, str]], flags: argparse.Namespace
) -> list[tuple[str, str]]:
    """The columns of the flags, and those of the training that can be in one table with them."""
    info, named = RECIPES[recipe], zip(_FLAG_ROLES[recipe], (flags.text, flags.label), strict=True)
    own = [*flags.column, *((role, name) for role, name in named if name)]
    roles = {role for role, _ in own}
    if "patient" in roles or not info.can_combine(roles):
        raise ContractError("BadRecipe", f"--column: name either {info.describe_columns()}")
    kept = [one for one in stored if one[0] not in roles and info.can_combine({*roles, one[0]})]
    if recipe == "SFT" and "text" in dict([*kept, *own]):
        message = "the model has learned plain text; name the column with the prompts in --text"
        raise ContractError("BadRecipe", message)
    return [*kept, *own]


def _require_flags(recipe: str, columns: Mapping[str, str], flags: argparse.Namespace) -> None:
    needed: dict[str, object] = {"--text COLUMN": columns.keys() & _INPUT_ROLES or None}
    if recipe == "SFT":
        needed["--max-length N"] = flags.max_length
        needed["--max-new-tokens N"] = flags.max_new_tokens
        needed["--system-prompt TEXT ('' for none)"] = flags.system_prompt
    if missing := [flag for flag, value in needed.items() if value is None]:
        raise ContractError(
            "BadRecipe",
            f"the model has no {RECIPE_FILE}, which says how it was trained; add "
            f"{', '.join(missing)}, and --column context=COLUMN if the training had a context",
        )


def _set_generation(args: argparse.Namespace, tuning: Tuning, flags: argparse.Namespace) -> None:
    if flags.system_prompt is not None:
        args.system_prompt = flags.system_prompt
    args.max_new_tokens = flags.max_new_tokens or args.max_new_tokens
    if args.max_new_tokens is None:
        args.max_new_tokens = limit = choose_answer_length(None, tuning.max_length)
        log(f"the training has no maxNewTokens, so an answer has up to {limit} tokens")
