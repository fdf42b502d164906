"""Applies a model's chat template, and finds the tokens of the answers."""

import random
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import jinja2
import numpy as np
from numpy.typing import NDArray

from fedtrain.errors import ContractError
from fedtrain.recipes.data.encoding import Tokenizer, describe_tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.examples import Example, Turn

Span = tuple[int, int]

GENERATION_MARK = re.compile(r"\{%-?\s*generation\s*-?%\}")
PLACEHOLDER = "\0"  # No record contains it (see `values.read_text`).


@dataclass(frozen=True, slots=True)
class Tokens:
    ids: NDArray[np.int32]
    learned: NDArray[np.bool_]
    was_cut: bool


class ChatTokenizer:
    """Turns examples into at most `max_length` tokens.

    With `private`, the template's random numbers are the same for every example. Otherwise it
    could tell from them that a certain record came earlier, and change all later ones.
    """

    def __init__(
        self,
        tokenizer: Tokenizer,
        max_length: int,
        vocabulary_size: int | None = None,
        *,
        private: bool = False,
    ) -> None:
        if not tokenizer.is_fast or not tokenizer.eos_token:
            raise ContractError(
                "BadTokenizer", "model.base: the recipe needs a tokenizer.json with an EOS token"
            )
        self._tokenizer, self._max_length = tokenizer, max_length
        self._vocabulary_size, self._private = vocabulary_size, private
        self._template: str = tokenizer.get_chat_template() if tokenizer.chat_template else ""
        self._has_marks = bool(GENERATION_MARK.search(self._template))

    def describe(self) -> str:
        """Return everything about the tokenizer that the tokens depend on."""
        return describe_tokenizer(self._tokenizer) + self._template

    def encode(self, example: Example) -> Tokens:
        """Return the tokens of an example.

        Raises:
            UnusableRecord: The template refuses the example, or no token is left to learn.
        """
        if isinstance(example, str):
            end = self._tokenizer.eos_token
            text = example if example.endswith(end) else example + end
            ids = self._tokenizer(text, verbose=False)["input_ids"]
            learned = np.ones(len(ids), bool)
        else:
            ids, learned = self._encode_conversation(example)
        limit = self._max_length
        # The first token is never predicted, so it does not count.
        if not learned[1:limit].any():
            if learned[limit:].any():
                raise UnusableRecord(
                    f"the answer starts after {limit} tokens; raise recipe.maxLength"
                )
            raise UnusableRecord("the record has no token to learn")
        # On a GPU, looking up such a token is an error from which the process cannot recover.
        if self._vocabulary_size is not None and max(ids[:limit]) >= self._vocabulary_size:
            raise UnusableRecord("the record has a token that the model does not know")
        return Tokens(np.array(ids[:limit], np.int32), learned[:limit], len(ids) > limit)

    def _encode_conversation(self, turns: Sequence[Turn]) -> tuple[list[int], NDArray[np.bool_]]:
        if self._has_marks and all(t.learned == (t.role == "assistant") for t in turns):
            marked = self._apply(
                turns,
                return_dict=True,
                return_assistant_tokens_mask=True,
                tokenizer_kwargs={"verbose": False},
            )
            return marked["input_ids"], np.array(marked["assistant_masks"], bool)
        text, spans = self._render_chat(turns) if self._template else self._render_plain(turns)
        encoded = self._tokenizer(
            text,
            add_special_tokens=not self._template,  # A template writes its own.
            return_offsets_mapping=True,
            verbose=False,
        )
        ends = np.array([end for _, end in encoded["offset_mapping"]])
        learned = np.zeros(len(ends), bool)
        for start, end in spans:
            learned |= (start < ends) & (ends <= end)
        return encoded["input_ids"], learned

    def _render_plain(self, turns: Sequence[Turn]) -> tuple[str, list[Span]]:
        """Without a template, an answer ends with the EOS token and other turns with a new line."""
        text, spans = "", []
        for turn in turns:
            start = len(text)
            ending = self._tokenizer.eos_token if turn.role == "assistant" else "\n"
            text += turn.content.removesuffix(ending) + ending
            if turn.learned:
                spans.append((start, len(text)))
        return text, spans

    def _render_chat(self, turns: Sequence[Turn]) -> tuple[str, list[Span]]:
        """An answer reaches from the prompt that the model would get to the end of its turn."""
        text, spans = self._render(turns), []
        # Every turn has a token, so later turns are cut off anyway.
        for index, turn in enumerate(turns[: self._max_length + 1]):
            if not turn.learned:
                continue
            if index == 0:  # A greeting answers nothing, and a template cannot render its prompt.
                continue
            prompt = self._render(turns[:index], add_generation_prompt=True)
            spans.append((_count_shared(prompt, text), self._find_end(turns, index, text)))
        return text, spans

    def _find_end(self, turns: Sequence[Turn], index: int, text: str) -> int:
        if index == len(turns) - 1:
            return len(text)
        so_far = self._render(turns[: index + 1])
        if text.startswith(so_far):
            return len(so_far)
        # Some templates write the last turn differently: Qwen3 adds an empty thought, and Phi-3 an
        # EOS token. A placeholder shows what follows the answer here, and what ends a turn.
        probe = [*turns[:index], replace(turns[index], content=PLACEHOLDER)]
        ending = self._render(probe).partition(PLACEHOLDER)[2]
        _, found, rest = self._render([*probe, *turns[index + 1 :]]).partition(PLACEHOLDER)
        if not found or not text.endswith(rest):
            raise UnusableRecord("the model's chat template hides where an answer ends")
        return len(text) - len(rest) + _count_shared(ending, rest)

    def _render(self, turns: Sequence[Turn], **options: object) -> str:
        text: str = self._apply(turns, tokenize=False, **options)
        return text

    def _apply(self, turns: Sequence[Turn], **options: object) -> Any:
        messages = [{"role": turn.role, "content": turn.content} for turn in turns]
        if self._private:
            random.seed(0)  # Jinja's `random` and `lipsum` use the global generator.
        try:
            return self._tokenizer.apply_chat_template(messages, **options)
        except jinja2.TemplateSyntaxError as error:
            raise ContractError(
                "BadTokenizer", f"model.base: line {error.lineno} of the chat template is invalid"
            ) from None
        except jinja2.TemplateError:
            # The template's own message may quote the conversation.
            raise UnusableRecord(
                "the model's chat template rejects the conversation; it may not allow a system "
                "prompt, or need turns that alternate"
            ) from None


def _count_shared(one: str, other: str) -> int:
    """Return the length of the common prefix."""
    if other.startswith(one):
        return len(one)
    return next((n for n, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), len(other))
