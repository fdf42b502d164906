"""Reads a record as a conversation or a text, and returns its tokens."""

import functools
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from fedtrain.contract import READING
from fedtrain.errors import ContractError
from fedtrain.recipes.data import IGNORED, DataOptions, Encoded, Encoder, Row
from fedtrain.recipes.data.column_report import LABEL_NAMES, advise_context
from fedtrain.recipes.data.columns import Columns, Shape
from fedtrain.recipes.data.encoding import Tokenizer, find_unknown_token
from fedtrain.recipes.data.exports import warn_of_old_reading
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS, UnusableRecord, try_record
from fedtrain.recipes.sft.calls import CallSpan, locate_calls
from fedtrain.recipes.sft.examples import Example, add_system_prompt, build_example
from fedtrain.recipes.sft.formats import flatten_record
from fedtrain.recipes.sft.messages import Turn, forget_ignored
from fedtrain.recipes.sft.pairs import PairTokenizer
from fedtrain.recipes.sft.questions import Question, extract_prompt, find_question, pack_extra
from fedtrain.recipes.sft.replies import ReplyDecoder
from fedtrain.recipes.sft.shortening import shorten_prompts
from fedtrain.recipes.sft.tokens import Answer, ChatTokenizer
from fedtrain.recipes.sft.unread import check_placeholders, warn_of_missing_tools, warn_of_unread

_EXTRA_LAYOUT = 2
"""Changes with `pack_extra`, so that no older token cache is reused."""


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
        (("messages",), ("system", "tools", "functions")),
        (("conversations",), ("system", "tools", "functions")),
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
        self.has_long_texts = not options.began_before_0_5
        if options.began_before_0_6:
            self.shapes = [
                (needed, [role for role in optional if role != "functions"])
                for needed, optional in self.shapes
            ]
        if separate_answers:
            self.shapes = [shape for shape in self.shapes if "text" not in shape[0]]

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return flatten_record(self._options, record)

    def describe(self) -> object:
        reading = [self._max_new_tokens, self._shorten]
        return ["SFT", _EXTRA_LAYOUT, self._system_prompt, reading, self._chat.describe()]

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        return advise_columns(self._options, used, unused)

    def rehearse(self) -> None:
        options = self._options
        text = ("word " * options.max_length)[:MAX_RECORD_CHARACTERS]
        chat = (Turn("user", "word"), Turn("assistant", text, learned=True))
        is_text = "text" in options.columns
        example = text if is_text else add_system_prompt(chat, self._system_prompt)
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
        return self.encode_record(values, columns, ())

    def encode_record(
        self, values: Mapping[str, object], columns: Columns, unread: Sequence[str]
    ) -> Encoded:
        options = self._options
        example = read_example(values, columns, unread, options)
        if isinstance(example, str):
            encoded = self._encode_text(example)
        else:
            encoded = self.encode_conversation(example)
        remarks = [*encoded.remarks, *warn_of_missing_tools(example)]
        if options.began_before_0_6:
            today = replace(options, reading=READING)
            now = try_record(read_example, values, columns, unread, today)
            remarks += self._compare_readings(example, now)
            example = example if isinstance(now, UnusableRecord) else now
        return replace(encoded, remarks=remarks, owner_remarks=warn_of_unread(example, unread))

    def _compare_readings(self, before: Example, now: Example | UnusableRecord) -> Sequence[str]:
        both = [forget_ignored(one) if isinstance(one, tuple) else one for one in (before, now)]
        if self._options.began_before_0_5:
            return warn_of_old_reading(both[0], both[1], "not learn its marked answers", "0.5.0")
        return warn_of_old_reading(both[0], both[1], "read other calls or another prompt", "0.6.0")

    def _encode_text(self, text: str) -> Encoded:
        rows, was_cut = self._chat.encode(text)
        return Encoded(
            rows=rows,
            key=text,
            content=[text],
            was_cut=was_cut,
            is_windowed=len(rows) > 1,
            extra=pack_extra(None, was_cut=was_cut),
        )

    def encode_conversation(self, turns: tuple[Turn, ...]) -> Encoded:
        """Like `encode`, for turns of which at least one is learned."""
        whole = add_system_prompt(turns, self._system_prompt)
        kept: Example = whole
        if self._shorten:
            limit = self._options.max_length
            measure = self._pairs.encode_prompt if self._pairs else self._chat.encode
            kept = shorten_prompts(whole, self._tokenizer, measure, limit)
        rows, was_cut, calls = self._tokenize_turns(kept)
        remarks = [] if kept == whole else ["lost the middle of its prompt"]
        if self._pairs:
            remarks += self._pairs.check_unknown(kept, rows[0])
        elif any(t in turn.content for turn in turns if turn.role == "user" for t in self._markup):
            remarks.append(
                "warning: has a prompt with tokens of the chat template, which is then applied a "
                "second time; remove them, or store the whole record as a plain text"
            )
        question = self._find_question(whole, kept, rows) if self._max_new_tokens else None
        # An answer of its own is tested whole, even if its prompt was cut.
        is_whole = self._pairs and rows[0].labels[-1] == self._tokenizer.eos_token_id
        if was_cut and not is_whole:
            remarks.append("lost the end of its answer")
        return Encoded(
            rows=rows,
            key=json.dumps([turn.content for turn in turns if turn.role != "system"]),
            content=[part for turn in turns for part in _list_content(turn)],
            was_cut=was_cut,
            was_shortened=kept != whole,
            extra=pack_extra(question, calls, was_cut=was_cut and not is_whole),
            remarks=remarks,
            test_remarks=self._check_length(question.expected) if question else (),
        )

    def _tokenize_turns(self, turns: Example) -> tuple[list[Row], bool, list[CallSpan]]:
        """Also returns the calls to score. A training keeps the metrics that it began with."""
        chat = self._chat
        if isinstance(chat, PairTokenizer) or self._options.began_before_0_6:
            return *chat.encode(turns), []
        assert not isinstance(turns, str)
        answers: list[Answer] = []
        rows, was_cut = chat.encode(turns, answers)
        return rows, was_cut, locate_calls(chat, turns, answers)

    @functools.cached_property
    def _markup(self) -> list[str]:
        """The special tokens with which the template begins and ends an answer."""
        assert isinstance(self._chat, ChatTokenizer)
        frame = self._chat.template.frame
        added = self._tokenizer.added_tokens_decoder.values()
        special = (token.content for token in added if token.special and token.content.strip())
        written = frame.cue + frame.ending if self._chat.template.source else ""
        return [token for token in special if token in written and not frame.is_marker(token)]

    def _find_question(self, whole: Example, kept: Example, rows: list[Row]) -> Question | None:
        # What a causal model keeps for training depends on the answer, which is unknown in use.
        if self._shorten and not self._pairs:
            return find_question(whole, self._shorten_question, self._write_expected)

        def encode_prompt(own: Example) -> list[int]:
            return extract_prompt(rows if own == kept else self._chat.encode(own)[0])

        return find_question(kept, encode_prompt, self._write_expected)

    def _write_expected(self, turns: tuple[Turn, ...]) -> str:
        """The last turn as the model should reply, which for tool calls the template decides."""
        if not turns[-1].calls:
            return turns[-1].content
        assert isinstance(self._chat, ChatTokenizer)
        text, _ = self._chat.write_answer(turns, self._chat.template.render_prompt(turns[:-1]))
        return self._replies.decode(self._tokenizer.encode(text, add_special_tokens=False))

    @functools.cached_property
    def _replies(self) -> ReplyDecoder:
        assert isinstance(self._chat, ChatTokenizer)
        return ReplyDecoder(self._tokenizer, self._chat.template.frame)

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


def read_example(
    values: Mapping[str, object], columns: Columns, unread: Sequence[str], options: DataOptions
) -> Example:
    """`build_example` for a record that also has the `unread` columns. Raises UnusableRecord."""
    example = build_example(values, columns, options)
    if not options.began_before_0_6:
        check_placeholders(example, unread)
    return example


def advise_columns(
    options: DataOptions, used: Sequence[str], unused: Sequence[str]
) -> Iterator[str]:
    """See `Encoder.advise`."""
    if "system" in used:
        yield (
            "column system is the system prompt of its record; it is ignored if you name the "
            "others in recipe.data.columns"
        )
    # This is no error, because a training that began with an earlier version must resume.
    labels = [name for name in unused if name in LABEL_NAMES]
    if labels and "text" in used and "text" not in options.columns:
        yield (
            f"warning: the model learns plain text and never sees column {labels[0]}; to "
            "predict that column, use the recipe TextClassification, or set "
            f"recipe.data.columns to {{prompt: text, completion: {labels[0]}}}"
        )
    if "label" in unused and "text" not in used:
        yield (
            "warning: every answer is learned, whatever column label says; if it rates the "
            "answers, remove the bad ones"
        )
    if not {"messages", "conversations"} & set(used):
        yield from advise_context(unused)
    if "history" in unused and "text" not in used:
        yield (
            "warning: the model does not see column history, which is read only beside "
            "instruction and output, and only if you name no columns"
        )


def _list_content(turn: Turn) -> list[str]:
    parts = [turn.role, turn.content, str(turn.learned)]
    return parts if turn.is_plain else [*parts, turn.reasoning, str(turn.calls)]
