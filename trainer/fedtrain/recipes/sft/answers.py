"""Chooses the test records, generates their answers, and scores them as text."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from blake3 import blake3
from torch.utils.data import Subset

from fedtrain.errors import ContractError
from fedtrain.participant.sample_answers import Sample, SampleAnswers
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.sft.generation import Generator
from fedtrain.recipes.sft.questions import Question, has_question
from fedtrain.recipes.sft.replies import ReplyDecoder
from fedtrain.recipes.sft.template import ChatTemplate, Frame
from fedtrain.recipes.sft.text_scores import count_answer
from fedtrain.recipes.training.batches import Record, Records

_SAMPLES = 20
_CPU_TOKENS = 4096
"""A pass of decoding computes one token a row, so it takes more rows than one of training."""


def select_tests(records: Any, limit: int | None, *, generates: bool) -> Records:
    """At most `limit` records, whatever their order in the files. All metrics cover the same
    records, so an evaluation that `generates` leaves out those without a question."""
    chosen: Sequence[int] = range(len(records))
    if generates and chosen:
        chosen = [at for at in chosen if has_question(records[at])]
        if not chosen:
            problem = "the test records are plain texts, which have no answer to generate"
            raise ContractError("NoEvaluate", f"{problem}; remove recipe.maxNewTokens")
    if limit is not None and limit < len(chosen):
        chosen = sorted(sorted(chosen, key=lambda at: _hash_record(records[at]))[:limit])
    return Subset(records, chosen)


def _hash_record(record: Record) -> bytes:
    return blake3(np.array([*record["input_ids"], *record["labels"]], "<i4").tobytes()).digest(8)


def find_first_token(tokenizer: Tokenizer) -> int | None:
    """The BOS token, if each answer of an encoder-decoder model begins with it, as BART's do."""
    bos: int | None = tokenizer.bos_token_id
    return bos if tokenizer(text_target="")["input_ids"][:1] == [bos] else None


def describe_empty(count: int, total: int) -> str:
    return (
        f"{count} of {total} generated answers are empty, because the model stops at once or does "
        "not finish its thought; train for longer, or allow longer answers"
    )


class AnswerScorer:
    """Scores a model's answers, and remembers the first few for the owner of the data."""

    def __init__(
        self, model: Any, tokenizer: Tokenizer, max_new_tokens: int, *, old: bool = False
    ) -> None:
        """With `old`, decode as versions before 0.5.0 did."""
        self._model, self._tokenizer = model, tokenizer
        has_encoder = model.config.is_encoder_decoder
        first = find_first_token(tokenizer) if has_encoder and not old else None
        self._generator = Generator(model, max_new_tokens, first_token=first)
        self._samples: list[Sample] = []
        self._frame = Frame(cue="") if has_encoder else ChatTemplate(tokenizer).frame
        self.decode = ReplyDecoder(tokenizer, self._frame, old=old).decode

    def generate(
        self, prompts: Sequence[Sequence[int]], *, tokens: int, size: int | None
    ) -> list[list[int]]:
        """The tokens of each prompt's answer; collective if the model is sharded."""
        tokens = _CPU_TOKENS if self._model.device.type == "cpu" else tokens
        return self._generator.generate(prompts, tokens=tokens, size=size)

    def count(self, question: Question, ids: Sequence[int]) -> list[float]:
        """`count_answer` of the generated tokens `ids`, and whether that answer is empty."""
        answer = self.decode(ids)
        expected = self._frame.find_reply(question.expected, is_generated=False)
        expected = expected.removesuffix(self._tokenizer.eos_token).strip()
        if len(self._samples) < _SAMPLES:
            self._samples.append(Sample(self._tokenizer.decode(question.prompt), expected, answer))
        return [*count_answer(answer, expected), not answer]

    def take_samples(self) -> SampleAnswers:
        """The first answers since the last call."""
        samples, self._samples = self._samples, []
        return SampleAnswers(samples)
