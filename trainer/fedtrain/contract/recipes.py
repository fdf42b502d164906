"""The table of recipes, from which their schema, arguments, reference and consent text follow.

A setting travels either as a task's parameter or as an argument of the recipe's command. Images of
0.2.0 ignore a parameter that they do not know, but refuse such an argument. So every setting that
is added is an argument, which is passed only if it is set.
"""

import functools
import json
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

__all__ = [
    "COLUMN_ROLES",
    "DOCUMENT_ROLE",
    "EVALUATE_ONLY",
    "RECIPES",
    "RECIPE_FILE",
    "RECIPE_OPTIONS",
    "SERVING_FILE",
    "THINKING",
    "UNIT_UNCONFIRMED",
    "RecipeInfo",
    "RecipeOption",
    "choose_answer_length",
    "count_drawn",
    "describe_shortfall",
    "indent_preview",
    "merge_label_maps",
    "name_field",
    "normalize_label",
]

EVALUATE_ONLY = "--evaluate-only"
"""The flag for a recipe with `labels` in a training with `rounds: 0`, whose head must be trained
already. Other recipes do not need to know, so images of 0.2.0 can evaluate with them."""

DOCUMENT_ROLE = "document"
"""A role for `--column` that only asks a tagger to keep the sentences of a document together.
Images of 0.3.0 cannot, and refuse an unknown role by name, but an unknown option with no reason."""

RECIPE_FILE = "fedtrain-recipe.json"
"""In an export, the settings with which `fedtrain predict` reads records as the training did."""

THINKING: Mapping[str, bool] = {"Enabled": True, "Disabled": False}
"""A value of `recipe.thinking` → that of the chat template's `enable_thinking`."""

SERVING_FILE = "fedtrain-serving.json"
"""In a model of SFT, what its card must know about the chat template and cannot find out itself:
`thinksByDefault`, the `stopToken` that ends an answer if that is not the tokenizer's EOS, and
`endsThought` if even a plain answer has `</think>` while thinking is on."""

UNIT_UNCONFIRMED = "PrivacyUnitUnconfirmed"
"""Reason of a task that waits for the owner, because 0.3.0 may have taken sentences for people."""

_ARGUMENT_LIMIT = 4096
"""Characters in one argument of a trainer or a consent."""


def count_drawn(
    rounds: int, available: int, *, steps: int | None, epochs: float, batch_size: int
) -> int:
    """How many records `rounds` rounds draw from the `available` ones, counting repeated ones.

    Only this total is rounded, so that rounds leave no gaps between their records.
    """
    if steps is not None:
        return rounds * steps * batch_size
    return max(rounds, round(rounds * epochs * available))


def describe_shortfall(drawn: int, available: int) -> str | None:
    """Say which share of the records a training draws, unless it draws all."""
    if drawn >= available:
        return None
    share = f"{100 * drawn // available}%" if 100 * drawn >= available else "under 1%"
    return f"all rounds together train on {drawn:,} of {available:,} records ({share})"


def choose_answer_length(max_new_tokens: int | None, max_length: int) -> int:
    """The most tokens of an answer in `predict` and in a model card's code."""
    return max_new_tokens or min(256, max_length // 2)


def indent_preview(parts: Iterable[str], limit: int) -> list[str]:
    """The lines that show a record, without its middle if it has more than `limit` characters."""
    text = "\n".join(parts)
    if len(text) > limit:
        text = f"{text[: limit // 2]} ... {text[-limit // 2 :]}"
    return [f"  {line}" for line in text.splitlines()]


def normalize_label(label: str) -> str:
    """The form in which labels are compared, which ignores case and surrounding space, and
    whether an accent is a character of its own."""
    return unicodedata.normalize("NFC", label).strip().casefold()


def merge_label_maps(*maps: Mapping[str, str] | None) -> dict[str, str]:
    """One map with the entries of all, in which the last entry for a word wins."""
    entries = (entry for one in maps for entry in (one or {}).items())
    return dict({normalize_label(word): (word, label) for word, label in entries}.values())


@dataclass(frozen=True, slots=True)
class RecipeOption:
    """The argument that carries a setting: a flag, or `--name=` with a text, a count or JSON.

    A `list` or `map` of texts is JSON. If it is too long for one argument, the option is repeated,
    each time with a list or map of the next entries. `offer_version` is the first version of
    offers that may have the option, so that older agents say that they are too old for it.
    """

    name: str
    kind: Literal["flag", "text", "count", "list", "map"]
    offer_version: int = 1

    def write(self, value: Any) -> list[str]:
        """The words for a setting's value, of which there are none if it is not set."""
        if not value:
            return []
        if self.kind == "flag":
            return [self.name]
        if self.kind in ("text", "count"):
            return [f"{self.name}={value}"]
        if self.kind == "list":
            return list(_write_list(self.name, tuple(value)))
        # Sorted, because the API server does not keep the order of a map, and consents cover words.
        entries = (f"{_quote(key)}:{_quote(value[key])}" for key in sorted(value))
        return list(_pack_entries(self.name, entries, "{}"))

    def read(self, texts: Sequence[str]) -> Any:
        """The list or map in the values of all occurrences of the option.

        Raises ValueError if one of them is not the JSON of a list or map of texts.
        """
        assert self.kind in ("list", "map")
        parts = [self._parse(text) for text in texts]
        if self.kind == "map":
            return merge_label_maps(*parts)
        return [entry for part in parts for entry in part]

    def _parse(self, text: str) -> Any:
        try:
            part = json.loads(text)
        except (ValueError, RecursionError):
            part = None
        if not isinstance(part, list if self.kind == "list" else dict) or not all(
            isinstance(entry, str) for entry in (part.values() if isinstance(part, dict) else part)
        ):
            raise ValueError(f"{self.name} needs a {self.kind} of texts in JSON")
        return part


@functools.lru_cache(maxsize=16)  # the operator writes the same labels for each participant
def _write_list(option: str, texts: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(_pack_entries(option, map(_quote, texts), "[]"))


def _pack_entries(option: str, entries: Iterable[str], brackets: str) -> Iterator[str]:
    start = word = f"{option}={brackets[0]}"
    for entry in entries:
        if word != start and len(word) + len(entry) >= _ARGUMENT_LIMIT:
            yield word[:-1] + brackets[1]
            word = start
        word += f"{entry},"
    yield word[:-1] + brackets[1]


def _quote(text: str) -> str:
    # Kubernetes would expand $(NAME) and $$ in an argument.
    return json.dumps(text, ensure_ascii=False).replace("$", "\\u0024")


RECIPE_OPTIONS: Mapping[str, RecipeOption] = {
    "systemPrompt": RecipeOption("--system-prompt", "text"),
    "microBatchSize": RecipeOption("--micro-batch-size", "count"),
    "labels": RecipeOption("--labels", "list"),
    "labelMap": RecipeOption("--label-map", "map"),
    "multiLabel": RecipeOption("--multi-label", "flag"),
    "freezeBase": RecipeOption("--freeze-base", "flag"),
    "keepActivations": RecipeOption("--keep-activations", "flag"),
    "loraLayers": RecipeOption("--lora-layers", "count", offer_version=4),
    "shortenPrompts": RecipeOption("--shorten-prompts", "flag", offer_version=4),
    "maxNewTokens": RecipeOption("--max-new-tokens", "count", offer_version=4),
    "maxTestRecords": RecipeOption("--max-test-records", "count", offer_version=4),
    "cachePrefix": RecipeOption("--cache-prefix", "flag", offer_version=4),
    "encoding": RecipeOption("--encoding", "text", offer_version=4),
    "headStart": RecipeOption("--head-start", "flag", offer_version=5),
    "thinking": RecipeOption("--thinking", "text", offer_version=5),
}
"""The settings that travel as arguments. All others are parameters."""


def name_field(setting: str) -> str:
    """The path of a setting below `spec.recipe`."""
    return f"data.{setting}" if setting in ("labelMap", "encoding") else setting


COLUMN_ROLES: Mapping[str, str] = {
    "messages": "Column with a conversation. The model learns the assistant's turns.",
    "prompt": "Column with the user's question.",
    "completion": "Column with the answer that the model learns.",
    "text": "Column with the text. SFT learns all of it, and the other recipes label it.",
    "label": "Column with the record's label, or with its labels if multiLabel is set.",
    "tokens": "Column with the list of a text's words.",
    "tags": "Column with a tag for each of the tokens, such as B-Disease or O.",
    "spans": "Column with the start, end and label of each entity in the text.",
}
"""The fields of `recipe.data.columns` besides `context` and `patient`, with their descriptions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecipeInfo:
    """A row of the table.

    Args:
        module: What `torchrun -m` starts.
        purpose: What the recipe does, for the owner of the data; it completes "The recipe ...".
        columns: The roles that `recipe.data.columns` may name, in groups of which a table uses one.
            `patient` goes with any group.
        context: The roles to which `columns.context` may add further columns.
        other_names: The columns that may have a role that is not named, besides its own name.
        usual_columns: What the recipe reads if no column is named, if that is more than these.
        settings: The fields of `spec.recipe` that the recipe knows besides `name` and `data`, and
            `labelMap` and `encoding` of `data`, with their defaults. A default that the CRD has
            applies to every recipe, because the API server fills it in.
        fewest_labels: How many `labels` the recipe needs, if it has that setting.
        has_tags: Whether the labels are kinds of entities, so that `labelMap` may also lead to the
            tags `O`, `B-<label>` and `I-<label>`.
        records: What nobody may have two of if no column names the people, in the owner's words.
        records_note: A sentence for the owner on what counts as one of those records.
        columns_note: A sentence for the owner on what else counts as a column.
        learning_rates: The default of `learningRate`, by what is trained: `all` weights, `lora`, or
            with `freezeBase` only the `head`.
        shared_noise_rates: The default of `strategy.learningRate` with shared noise, by the same
            keys.
    """

    module: str
    purpose: str
    columns: tuple[tuple[str, ...], ...]
    context: tuple[str, ...] = ()
    other_names: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    usual_columns: tuple[str, ...] = ()
    settings: Mapping[str, Any]
    fewest_labels: int = 1
    has_tags: bool = False
    records: str = "records"
    records_note: str = ""
    columns_note: str = ""
    learning_rates: Mapping[str, float]
    shared_noise_rates: Mapping[str, float]

    @property
    def role_groups(self) -> list[tuple[str, ...]]:
        """The groups of `columns`, with `context` in those that it may join."""
        return [(*g, "context") if set(g) & set(self.context) else g for g in self.columns]

    @property
    def roles(self) -> tuple[str, ...]:
        named = dict.fromkeys(role for group in self.columns for role in group)
        return (*named, *(("context",) if self.context else ()), "patient")

    @property
    def options(self) -> dict[str, RecipeOption]:
        """The recipe's part of `RECIPE_OPTIONS`."""
        return {name: option for name, option in RECIPE_OPTIONS.items() if name in self.settings}

    def list_names(self, role: str) -> tuple[str, ...]:
        """The columns that may have a role if none is named."""
        return (role, *self.other_names.get(role, ()))

    def can_combine(self, roles: Iterable[str]) -> bool:
        """Whether one table can have columns for all of `roles`."""
        named = set(roles) - {"patient"}
        return any(named <= set(group) for group in self.role_groups)

    def describe_columns(self) -> str:
        """The groups of `columns` in words, such as "tokens and tags, or text and spans"."""
        *others, last = (" and ".join(group) for group in self.columns)
        return f"{', '.join(others)}, or {last}" if others else last

    def list_map_targets(self, labels: Sequence[str]) -> list[str]:
        """What the words of `labelMap` may be mapped to."""
        tags = ("O", *(prefix + label.strip() for label in labels for prefix in ("B-", "I-")))
        return [*labels, *(tags if self.has_tags else ())]

    def choose_learning_rate(self, *, lora: bool, frozen: bool = False) -> float:
        return self.learning_rates[_name_trained(lora=lora, frozen=frozen)]

    def choose_shared_noise_rate(self, *, lora: bool, frozen: bool = False) -> float:
        return self.shared_noise_rates[_name_trained(lora=lora, frozen=frozen)]


def _name_trained(*, lora: bool, frozen: bool) -> str:
    return "head" if frozen else "lora" if lora else "all"


_SHARED_SETTINGS: Mapping[str, Any] = {
    "steps": None,
    "epochs": 1.0,
    "duration": None,
    "headStart": False,
    "batchSize": 8,
    "microBatchSize": None,
    "learningRate": None,
    "schedule": "Constant",
    "warmup": 0.0,
    "maxLength": 1024,
    "gradientCheckpointing": False,
    "keepActivations": False,
    "fsdp": False,
    "loraAlpha": None,
    "targetModules": None,
    "loraLayers": None,
    "encoding": None,
}
_LABEL_SETTINGS: Mapping[str, Any] = {**_SHARED_SETTINGS, "labels": None, "labelMap": None}

RECIPES: Mapping[str, RecipeInfo] = {
    "SFT": RecipeInfo(
        module="fedtrain.recipes.sft",
        purpose="teaches a language model to write the answers or texts in your files",
        columns=(("messages",), ("prompt", "completion"), ("text",)),
        context=("prompt", "text"),
        usual_columns=(
            *("messages", "conversations", "prompt", "completion", "instruction", "input"),
            *("output", "history", "system", "tools", "text"),
        ),
        settings={
            **_SHARED_SETTINGS,
            "systemPrompt": None,
            "packing": False,
            "quantization": None,
            "shortenPrompts": False,
            "maxNewTokens": None,
            "maxTestRecords": None,
            "cachePrefix": False,
            "thinking": None,
        },
        learning_rates={"all": 2e-5, "lora": 2e-4},
        shared_noise_rates={"all": 1e-4, "lora": 2e-3},
    ),
    "TextClassification": RecipeInfo(
        module="fedtrain.recipes.text_classification",
        purpose="teaches a model to label texts as they are labeled in your files",
        columns=(("text", "label"),),
        context=("text",),
        other_names={"label": ("labels", "category")},
        settings={**_LABEL_SETTINGS, "multiLabel": False, "freezeBase": False},
        fewest_labels=2,
        learning_rates={"all": 5e-5, "lora": 5e-4, "head": 3e-3},
        shared_noise_rates={"all": 1e-4, "lora": 2e-3, "head": 0.01},
    ),
    "TokenClassification": RecipeInfo(
        module="fedtrain.recipes.token_classification",
        purpose="teaches a model to find the kinds of words that are marked in your files",
        columns=(("tokens", "tags"), ("text", "spans")),
        other_names={
            "tokens": ("token", "words", "word", "form"),
            "tags": ("ner_tags", "ner_tag", "ner", "tag", "labels", "label"),
            "spans": ("entities", "label", "labels", "annotations"),
        },
        settings=_LABEL_SETTINGS,
        has_tags=True,
        records="sentences or texts",
        records_note="A whole CoNLL document (-DOCSTART-) counts as one text.",
        columns_note="A CoNLL comment such as `# patient_id = 17` counts as the column patient_id.",
        learning_rates={"all": 1e-4, "lora": 1e-3},
        shared_noise_rates={"all": 1e-4, "lora": 2e-3},
    ),
}
