"""The arguments with which a recipe's command carries its settings.

A setting travels either as a task's parameter or as an argument of the recipe's command. An image
may ignore a parameter that it does not know, but refuses such an argument. So every setting that
is added is an argument, which is passed only if it is set.
"""

import functools
import json
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal

ARGUMENT_LIMIT = 4096
"""Characters in one argument of a trainer or a consent."""


def normalize_label(label: str) -> str:
    """The form in which labels are compared, which ignores case and surrounding space, and
    whether an accent is a character of its own."""
    return unicodedata.normalize("NFC", label).strip().casefold()


def name_tags(labels: Iterable[str]) -> list[str]:
    """The classes of a tagger's head in IOB2, for these kinds of entities."""
    return ["O", *(f"{prefix}-{label}" for label in labels for prefix in "BI")]


def merge_label_maps(*maps: Mapping[str, str] | None) -> dict[str, str]:
    """One map with the entries of all, in which the last entry for a word wins."""
    entries = (entry for one in maps for entry in (one or {}).items())
    return dict({normalize_label(word): (word, label) for word, label in entries}.values())


@dataclass(frozen=True, slots=True)
class RecipeOption:
    """The argument that carries a setting: a flag, or `--name=` with a text, a number or JSON.

    A `list` or `map` of texts is JSON. If it is too long for one argument, the option is repeated,
    each time with a list or map of the next entries.

    Args:
        kind: A `count` is a positive integer, and a `number` is a float.
        offer_version: The first version of offers that may have the option, so that older agents
            say that they are too old for it. A new option has one more than the highest of the
            last release, which is 6.
        request: The sentence that tells a site's owner what the setting does, with `{}` for its
            value.
        is_exported: Whether it decides what the model gets of a record, so that an export keeps it
            for `fedtrain predict` and the model card.
        is_reported: Whether a reader of the scores needs to know it.
        description: If there is one, the option is a field of `spec.recipe` with this text.
            Otherwise `fedoperator.api.recipe` declares the field, for the rules that read it.
        outside: The field of the spec that sets it, if that is not in `spec.recipe`.
        default: The value that the recipe gets if the field is not set.
        choices: The values that such a field of the kind `text` may have.
        bounds: The lowest and the highest value of such a field, if it is a `count` or `number`.
    """

    name: str
    kind: Literal["flag", "text", "count", "number", "list", "map"]
    offer_version: int
    _: KW_ONLY
    request: str = ""
    is_exported: bool = False
    is_reported: bool = False
    description: str = ""
    outside: str = ""
    default: Any = None
    choices: tuple[str, ...] = ()
    bounds: tuple[float, float] = (1, 65536)

    def write(self, value: Any) -> list[str]:
        """The words for a setting's value, of which there are none if it is not set."""
        if self.kind == "number" and value is not None:
            return [f"{self.name}={float(value)}"]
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
        except ValueError, RecursionError:
            part = None
        entries = None
        if self.kind == "list" and isinstance(part, list):
            entries = part
        elif self.kind == "map" and isinstance(part, dict):
            entries = list(part.values())
        if entries is None or not all(isinstance(entry, str) for entry in entries):
            raise ValueError(f"{self.name} needs a {self.kind} of texts in JSON")
        return part


@functools.lru_cache(maxsize=16)  # the operator writes the same labels for each participant
def _write_list(option: str, texts: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(_pack_entries(option, map(_quote, texts), "[]"))


def _pack_entries(option: str, entries: Iterable[str], brackets: str) -> Iterator[str]:
    start = word = f"{option}={brackets[0]}"
    for entry in entries:
        if word != start and len(word) + len(entry) >= ARGUMENT_LIMIT:
            yield word[:-1] + brackets[1]
            word = start
        word += f"{entry},"
    yield word[:-1] + brackets[1]


def _quote(text: str) -> str:
    # Kubernetes would expand $(NAME) and $$ in an argument.
    return json.dumps(text, ensure_ascii=False).replace("$", "\\u0024")


COMMON_OPTIONS: Mapping[str, RecipeOption] = {
    "systemPrompt": RecipeOption("--system-prompt", "text", 1, is_exported=True),
    "microBatchSize": RecipeOption("--micro-batch-size", "count", 1),
    "labels": RecipeOption("--labels", "list", 1),
    "labelMap": RecipeOption("--label-map", "map", 1, is_exported=True),
    "multiLabel": RecipeOption("--multi-label", "flag", 1),
    "freezeBase": RecipeOption("--freeze-base", "flag", 1),
    "keepActivations": RecipeOption("--keep-activations", "flag", 1),
    "loraLayers": RecipeOption("--lora-layers", "count", 4, is_reported=True),
    "shortenPrompts": RecipeOption(
        "--shorten-prompts",
        "flag",
        4,
        request="It leaves out the middle of a prompt that is too long.",
        is_exported=True,
        is_reported=True,
    ),
    "maxNewTokens": RecipeOption(
        "--max-new-tokens",
        "count",
        4,
        request="It generates answers of up to {} tokens for your test records, to score them.",
        is_exported=True,
        is_reported=True,
    ),
    "maxTestRecords": RecipeOption(
        "--max-test-records",
        "count",
        4,
        request="It evaluates at most {} of your records.",
        is_reported=True,
    ),
    "cachePrefix": RecipeOption(
        "--cache-prefix",
        "flag",
        4,
        request="It computes the system prompt once in a step, which does not affect privacy.",
    ),
    "encoding": RecipeOption("--encoding", "text", 4, is_exported=True),
    "headStart": RecipeOption(
        "--head-start",
        "flag",
        5,
        request="It also trains between tasks, while it waits for the next global model.",
    ),
    "templates": RecipeOption("--templates", "map", 7, is_exported=True),
}
"""The options that any row of `RECIPES` may list among its settings. Consents store a command's
words in this order, so a new option comes last, or among a row's `own_options`."""


def name_field(setting: str) -> str:
    """The path of a setting below `spec.recipe`."""
    is_of_data = setting in ("labelMap", "encoding", "imageFolder", "templates")
    return f"data.{setting}" if is_of_data else setting
