"""Reads a record as a conversation or a text, and returns its tokens."""

import json
from collections.abc import Iterator, Mapping, Sequence

from fedtrain.errors import ContractError
from fedtrain.recipes.data import DataOptions, Encoded, Encoder
from fedtrain.recipes.data.column_report import LABEL_NAMES, advise_context
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS, UnusableRecord, try_record
from fedtrain.recipes.sft.examples import Example, Turn, add_system_prompt, build_example
from fedtrain.recipes.sft.tokens import ChatTokenizer


class ExampleEncoder(Encoder):
    """Encodes the records of the SFT recipe. One that was cut has `extra`, and others have none.

    Args:
        system_prompt: The system message of conversations that have none.
        stops: The tokens that may end an answer, as for `ChatTokenizer`.
    """

    # Published data sets often have a column `text` or `prompt` beside the ones that matter.
    shapes = (
        (("messages",), ("system", "tools")),
        (("conversations",), ("system", "tools")),
        (("prompt", "completion"), ("system", "tools")),
        (("instruction", "output"), ("input", "system", "history")),
        (("text",), ()),
    )

    def __init__(
        self,
        tokenizer: Tokenizer,
        options: DataOptions,
        system_prompt: str | None = None,
        stops: Sequence[int] = (),
    ) -> None:
        self._options, self._system_prompt = options, system_prompt
        self._chat = ChatTokenizer(tokenizer, options, stops)

    def describe(self) -> object:
        return ["SFT", self._system_prompt, self._chat.describe()]

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        if "system" in used:
            yield (
                "column system is the system prompt of its record; it is ignored if you name the "
                "others in recipe.data.columns"
            )
        # This is no error, because a training that began with an earlier version must resume.
        labels = [name for name in unused if name in LABEL_NAMES]
        if labels and "text" in used and "text" not in self._options.columns:
            yield (
                f"warning: the model learns plain text and never sees column {labels[0]}; to "
                "predict that column, use the recipe TextClassification, or set "
                f"recipe.data.columns to {{prompt: text, completion: {labels[0]}}}"
            )
        if not {"messages", "conversations"} & set(used):
            yield from advise_context(unused)

    def rehearse(self) -> None:
        options = self._options
        text = ("word " * options.max_length)[:MAX_RECORD_CHARACTERS]
        chat = (Turn("user", "word"), Turn("assistant", text, learned=True))
        example = add_system_prompt(
            text if "text" in options.columns else chat, self._system_prompt
        )
        message = try_record(self._find_problem, example)
        if isinstance(message, UnusableRecord):
            message = f"model.base cannot tokenize a made-up record: {message}"
        if message:
            if not options.columns.keys() - {"patient"}:
                message += " (for plain texts, name recipe.data.columns.text)"
            raise ContractError("BadTokenizer", message)

    def _find_problem(self, example: Example) -> str:
        try:
            self._chat.encode(example)
        except ContractError as error:
            return str(error)
        return ""

    def encode(self, values: Mapping[str, object], columns: Columns) -> Encoded:
        example = build_example(values, columns)
        rows, was_cut = self._chat.encode(add_system_prompt(example, self._system_prompt))
        if isinstance(example, str):
            key, content = example, [example]
        else:
            key = json.dumps([turn.content for turn in example if turn.role != "system"])
            content = [str(part) for t in example for part in (t.role, t.content, t.learned)]
        extra = [1] if was_cut else []
        return Encoded(rows=rows, key=key, content=content, was_cut=was_cut, extra=extra)
