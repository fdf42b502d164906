"""Reads a record as a conversation or a text, and returns its tokens."""

import json
from collections.abc import Iterator, Mapping, Sequence

from fedtrain.errors import ContractError
from fedtrain.recipes.data import IGNORED, DataOptions, Encoded, Encoder, Row
from fedtrain.recipes.data.column_report import LABEL_NAMES, advise_context
from fedtrain.recipes.data.columns import Columns, Shape
from fedtrain.recipes.data.encoding import Tokenizer, find_unknown_token
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS, UnusableRecord, try_record
from fedtrain.recipes.sft.examples import (
    Example,
    Turn,
    add_system_prompt,
    build_example,
    leave_out_rejected,
)
from fedtrain.recipes.sft.pairs import PairTokenizer
from fedtrain.recipes.sft.questions import Question, extract_prompt, find_question, pack_extra
from fedtrain.recipes.sft.shortening import shorten_prompts
from fedtrain.recipes.sft.tokens import ChatTokenizer


class ExampleEncoder(Encoder):
    """Encodes the records of the SFT recipe. `fedtrain.recipes.sft.questions` reads their `extra`.

    Args:
        system_prompt: The system message of conversations that have none.
        stops: The tokens that may end an answer, as for `ChatTokenizer`.
        max_new_tokens: The longest answer that an evaluation generates, if it generates any.
        shorten: Whether a long record loses the middle of its prompt before any of its answer.
        separate_answers: Whether the model has an encoder for prompts, and so learns no plain text.
    """

    # Published data sets often have a column `text` or `prompt` beside the ones that matter.
    shapes: Sequence[Shape] = (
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
        *,
        max_new_tokens: int | None = None,
        shorten: bool = False,
        separate_answers: bool = False,
    ) -> None:
        self._tokenizer, self._shorten = tokenizer, shorten
        self._max_new_tokens = max_new_tokens or 0
        self.unknown_token = find_unknown_token(tokenizer)
        self._options, self._system_prompt = options, system_prompt
        self._pairs = PairTokenizer(tokenizer, options) if separate_answers else None
        self._chat = self._pairs or ChatTokenizer(tokenizer, options, stops)
        if separate_answers:
            self.shapes = [shape for shape in self.shapes if "text" not in shape[0]]

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return leave_out_rejected(self._options, record)

    def describe(self) -> object:
        reading = [self._max_new_tokens, self._shorten]
        return ["SFT", self._system_prompt, reading, self._chat.describe()]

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
            if not self._pairs and not options.columns.keys() - {"patient"}:
                message += " (for plain texts, name recipe.data.columns.text)"
            raise ContractError("BadTokenizer", message)

    def _find_problem(self, example: Example) -> str:
        try:
            self._chat.encode(example)
        except ContractError as error:
            return str(error)
        return ""

    def encode(self, values: Mapping[str, object], columns: Columns) -> Encoded:
        example = build_example(values, columns, json_answers=not self._options.keeps_old_reading)
        kept = whole = add_system_prompt(example, self._system_prompt)
        if self._shorten:
            limit = self._options.max_length
            measure = self._pairs.encode_prompt if self._pairs else self._chat.encode
            kept = shorten_prompts(whole, self._tokenizer, measure, limit)
        rows, was_cut = self._chat.encode(kept)
        remarks = [] if kept == whole else ["lost the middle of its prompt"]
        if self._pairs:
            remarks += self._pairs.check_unknown(kept, rows[0])
        question = self._find_question(whole, kept, rows) if self._max_new_tokens else None
        if isinstance(example, str):
            key, content = example, [example]
        else:
            key = json.dumps([turn.content for turn in example if turn.role != "system"])
            content = [str(part) for t in example for part in (t.role, t.content, t.learned)]
        # An answer of its own is tested whole, even if its prompt was cut.
        is_whole = self._pairs and rows[0].labels[-1] == self._tokenizer.eos_token_id
        extra = pack_extra(question, was_cut=was_cut and not is_whole)
        if was_cut and not is_whole and not isinstance(example, str):
            remarks.append("lost the end of its answer")
        return Encoded(
            rows=rows,
            key=key,
            content=content,
            was_cut=was_cut,
            extra=extra,
            remarks=remarks,
            test_remarks=self._check_length(question.expected) if question else (),
        )

    def _find_question(self, whole: Example, kept: Example, rows: list[Row]) -> Question | None:
        # What a causal model keeps for training depends on the answer, which is unknown in use.
        if self._shorten and not self._pairs:
            return find_question(whole, self._shorten_question)
        return find_question(
            kept, lambda own: extract_prompt(rows if own == kept else self._chat.encode(own)[0])
        )

    def _shorten_question(self, example: Example) -> list[int]:
        """The prompt, shortened as if its answer had `max_new_tokens` tokens."""
        limit = self._options.max_length

        def measure(candidate: Example) -> tuple[list[Row], bool]:
            prompt = extract_prompt(self._chat.encode(candidate)[0])
            answer = [0] * min(self._max_new_tokens, limit - len(prompt))
            row = Row(prompt + answer, [IGNORED] * len(prompt) + answer)
            return [row], len(answer) < self._max_new_tokens

        asked = shorten_prompts(example, self._tokenizer, measure, limit)
        return extract_prompt(self._chat.encode(asked)[0])

    def _check_length(self, expected: str) -> list[str]:
        text, limit = expected.removesuffix(self._tokenizer.eos_token), self._max_new_tokens
        if len(self._tokenizer.encode(text, add_special_tokens=False, verbose=False)) <= limit:
            return []
        return [f"has an answer longer than maxNewTokens {limit}, which limits its scores"]
