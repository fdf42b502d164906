"""Describes an export, for `fedtrain predict` and for the model card.

A script or a coordinator may publish any text, so no value from the files is trusted to have its
usual type.
"""

import enum
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.common import file_status
from fedtrain.contract import (
    HEAD_CONFIG_FILE,
    RECIPE_FILE,
    RECIPE_OPTIONS,
    RECIPES,
    THINKING,
    choose_answer_length,
)

_COUNT = re.compile("[0-9]{1,9}")
_TEXT_TO_TEXT = tuple(f"{name}ForConditionalGeneration" for name in ("T5", "Bart", "Pegasus"))
"""Models for speech and images have the same suffix, so their family counts too."""


class ModelKind(enum.Enum):
    HEAD = "a head that is yet to be joined with its base model"
    FROZEN_CLASSIFIER = "a head on a frozen encoder, in the format of Sentence Transformers"
    SENTENCES = "any other model of Sentence Transformers"
    TENSORS = "tensors without a config"
    CAUSAL = "a causal language model, which may also see"
    TEXT_TO_TEXT = "an encoder-decoder model for text"
    CLASSIFIER = "a classifier of texts"
    TAGGER = "a classifier of tokens"
    OTHER = "any other model of Transformers"


@dataclass(frozen=True, slots=True, kw_only=True)
class Export:
    """What the files of an export say.

    Attributes:
        adapter: The adapter's config, which is empty for a whole model.
        config: The model's config, or for an adapter that of the model which it was trained on.
        stored: The content of `RECIPE_FILE`, or None if there is no such file.
        damaged: Those of these files that are not valid JSON, and so count as empty.
    """

    folder: Path
    adapter: Mapping[str, Any]
    config: Mapping[str, Any]
    stored: Mapping[str, Any] | None
    damaged: Sequence[Path]

    def has(self, name: str) -> bool:
        return file_status.exists(self.folder / name)

    @property
    def architecture(self) -> str:
        names = self.config.get("architectures")
        return str(names[0]) if isinstance(names, list) and names else ""

    @property
    def is_multimodal(self) -> bool:
        is_conditional = self.architecture.endswith("ForConditionalGeneration")
        return is_conditional and "text_config" in self.config

    @property
    def kind(self) -> ModelKind:
        architecture = self.architecture
        if self.has(HEAD_CONFIG_FILE):
            return ModelKind.HEAD
        if self.has("modules.json"):
            return ModelKind.FROZEN_CLASSIFIER if self.has("labels.json") else ModelKind.SENTENCES
        if self.adapter.get("task_type") == "CAUSAL_LM":
            return ModelKind.CAUSAL
        if not architecture:
            return ModelKind.TENSORS
        if architecture.endswith(("ForCausalLM", "LMHeadModel")):
            return ModelKind.CAUSAL
        if self.is_multimodal and self.stored is not None:
            return ModelKind.CAUSAL
        if architecture.endswith(_TEXT_TO_TEXT):
            return ModelKind.TEXT_TO_TEXT
        if architecture.endswith("ForSequenceClassification"):
            return ModelKind.CLASSIFIER
        if architecture.endswith("ForTokenClassification"):
            return ModelKind.TAGGER
        return ModelKind.OTHER

    @property
    def recipe(self) -> str | None:
        """The recipe that has trained the model, or else the first that can run it, if any."""
        named = (self.stored or {}).get("name")
        if isinstance(named, str):
            return named if named in RECIPES else None
        for name, info in RECIPES.items():
            if self.kind is ModelKind.FROZEN_CLASSIFIER:
                fits = "freezeBase" in info.settings
            else:
                fits = self.architecture.endswith(info.architectures)
            if fits:
                return name
        return None

    @property
    def is_multi_label(self) -> bool:
        return self.config.get("problem_type") == "multi_label_classification"

    @property
    def arguments(self) -> list[str]:
        """The arguments with which the recipe read its records."""
        words = (self.stored or {}).get("arguments")
        return list(map(str, words)) if isinstance(words, list) else []

    @property
    def parameters(self) -> dict[str, Any]:
        return as_dict((self.stored or {}).get("parameters"))

    def get_option(self, setting: str) -> str | None:
        """The text of a setting among the `arguments`, if it is there."""
        start = f"{RECIPE_OPTIONS[setting].name}="
        values = (word.removeprefix(start) for word in self.arguments if word.startswith(start))
        return next(values, None)

    def get_count(self, setting: str) -> int | None:
        text = self.get_option(setting) or ""
        return int(text) if _COUNT.fullmatch(text) else None

    @property
    def reads_images(self) -> bool:
        return RECIPE_OPTIONS["images"].name in self.arguments

    @property
    def thinking(self) -> bool | None:
        """The value of `enable_thinking`, if the recipe has set it."""
        return THINKING.get(self.get_option("thinking") or "")

    def choose_answer_length(self, max_length: int | None = None) -> int:
        """The most tokens of an answer, in records of `max_length` or else of the training's."""
        if max_length is None and type(self.parameters.get("maxLength")) is int:
            max_length = self.parameters["maxLength"]
        return choose_answer_length(self.get_count("maxNewTokens"), max_length)

    def read_template(self) -> str:
        """The text of the chat templates, to search in. It is empty if there is none."""
        file = self.folder / "chat_template.jinja"
        if file_status.exists(file):
            return file.read_text(encoding="utf-8", errors="replace")
        return str(read_object(self.folder / "tokenizer_config.json").get("chat_template") or "")


def describe_export(folder: Path, recipe_file: Path | None = None) -> Export:
    """Read the export in `folder`, with the settings in `recipe_file` instead of its own."""
    damaged: list[Path] = []
    adapter = read_object(folder / "adapter_config.json", damaged)
    config = read_object(folder / ("base_config.json" if adapter else "config.json"), damaged)
    recipe_file = recipe_file or folder / RECIPE_FILE
    stored = read_object(recipe_file, damaged) if file_status.exists(recipe_file) else None
    return Export(folder=folder, adapter=adapter, config=config, stored=stored, damaged=damaged)


def read_object(file: Path, damaged: list[Path] | None = None) -> dict[str, Any]:
    """The object in a JSON file, or {}. A file that is not valid JSON is added to `damaged`."""
    try:
        return as_dict(json.loads(file.read_text(encoding="utf-8")))
    except FileNotFoundError:
        return {}
    except ValueError, RecursionError:
        if damaged is not None:
            damaged.append(file)
        return {}


def as_dict(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
