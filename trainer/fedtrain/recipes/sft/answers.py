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


class AnswerScorer:
    """Scores a model's answers, and remembers the first few for the owner of the data."""

    def __init__(self, model: Any, tokenizer: Tokenizer, max_new_tokens: int) -> None:
        self._model, self._tokenizer = model, tokenizer
        self._generator = Generator(model, max_new_tokens)
        self._samples: list[Sample] = []
        has_encoder = model.config.is_encoder_decoder
        self._frame = Frame(cue="") if has_encoder else ChatTemplate(tokenizer).frame
        self._skipped = {
            number
            for number, token in tokenizer.added_tokens_decoder.items()
            if token.special and not self._frame.is_marker(token.content)
        }

    def generate(
        self, prompts: Sequence[Sequence[int]], *, tokens: int, size: int | None
    ) -> list[list[int]]:
        """The tokens of each prompt's answer; collective if the model is sharded."""
        tokens = _CPU_TOKENS if self._model.device.type == "cpu" else tokens
        return self._generator.generate(prompts, tokens=tokens, size=size)

    def decode(self, ids: Sequence[int]) -> str:
        text = self._tokenizer.decode([n for n in ids if n not in self._skipped])
        return self._frame.find_reply(text, is_generated=True).strip()

    def count(self, question: Question, ids: Sequence[int]) -> list[float]:
        """`count_answer` of the generated tokens `ids`."""
        answer = self.decode(ids)
        expected = self._frame.find_reply(question.expected, is_generated=False)
        expected = expected.removesuffix(self._tokenizer.eos_token).strip()
        if len(self._samples) < _SAMPLES:
            self._samples.append(Sample(self._tokenizer.decode(question.prompt), expected, answer))
        return count_answer(answer, expected)

    def take_samples(self) -> SampleAnswers:
        """The first answers since the last call."""
        samples, self._samples = self._samples, []
        return SampleAnswers(samples)
