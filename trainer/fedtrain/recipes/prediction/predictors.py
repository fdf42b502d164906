"""Predicts with a recipe's own encoder and evaluation, and scores the records that allow it."""

import unicodedata
from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fedtrain.contract import TOOL_CALL_METRIC
from fedtrain.recipes.data import DataOptions, Encoded, Row
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.json_files import ANSWER_ROLES
from fedtrain.recipes.data.lists import read_words
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.examples import read_conversation
from fedtrain.recipes.sft.messages import Turn, read_turns
from fedtrain.recipes.sft.questions import has_question, read_question
from fedtrain.recipes.token_classification.entities import OUTSIDE
from fedtrain.recipes.training.batches import Record
from fedtrain.recipes.training.evaluation import predict_records
from fedtrain.recipes.training.runner import ModelRunner

Values = Mapping[str, object]


@dataclass(frozen=True, slots=True)
class Case:
    """A usable record. `asked` is what the model reads, and `tested` is the record as a test file
    would give it, if it has a true result."""

    values: Values
    asked: Encoded
    tested: Encoded | None


class Predictor(ABC):
    """`columns` are those that it adds, besides the reason."""

    columns: Sequence[str] = ("prediction",)

    def __init__(self, runner: ModelRunner, options: DataOptions) -> None:
        self._runner, self._options = runner, options
        self._recipe: Any = runner.recipe
        self.encoder: Any = self._recipe.create_encoder(options)
        self._truth_roles = {role for needed, _ in self.encoder.shapes for role in needed[1:]}
        self._sums, self.scored = self._recipe.create_sums(), 0
        self.cut_answers = self.empty_answers = 0

    def find_truth(self, values: Values, columns: Columns) -> object:
        """The record's value for the true result, or None if it has none."""
        return next((values[role] for role in values if role in self._truth_roles), None)

    def choose_input(self, values: Values, columns: Columns, tested: Encoded | None) -> Encoded:
        """What the model reads of a record. Raises UnusableRecord."""
        return tested or self._encode_input(values, columns)

    @abstractmethod
    def _encode_input(self, values: Values, columns: Columns) -> Encoded: ...

    @abstractmethod
    def predict(self, cases: Sequence[Case]) -> Iterator[Sequence[object]]:
        """Yield the added values for each case, and count those that are tested."""

    def compute_scores(self) -> dict[str, float]:
        metrics = self._recipe.summarize(self._sums, self.scored)
        scores: dict[str, float] = metrics["counts"].compute_scores()
        further = metrics.keys() & {"loss", TOOL_CALL_METRIC}
        return scores | {name: metrics[name] for name in further}


def _make_record(encoded: Encoded) -> Record:
    """The record as the cache of tokens would return it."""
    record: dict[str, Any] = {
        "input_ids": [token for row in encoded.rows for token in row.ids],
        "labels": [label for row in encoded.rows for label in row.labels],
    }
    if len(encoded.rows) > 1:
        record["lengths"] = [len(row.ids) for row in encoded.rows]
    return record | ({"extra": list(encoded.extra)} if len(encoded.extra) else {})


class _HeadPredictor(Predictor):
    """For a model with a head, whose one pass gives both the prediction and the scores."""

    def predict(self, cases: Sequence[Case]) -> Iterator[Sequence[object]]:
        records = self._prepare([_make_record(case.asked) for case in cases])
        outputs = predict_records(self._runner, records)
        for case, record, own in zip(cases, records, outputs, strict=True):
            if case.tested:
                self._recipe.count(self._sums, record, own)
                self.scored += 1
            yield self._describe(case, record, own)

    def _prepare(self, records: list[Record]) -> list[Record]:
        return records

    @abstractmethod
    def _describe(self, case: Case, record: Record, outputs: Sequence[Any]) -> Sequence[object]: ...


class LabelPredictor(_HeadPredictor):
    columns = ("prediction", "probability")

    def _encode_input(self, values: Values, columns: Columns) -> Encoded:
        text = read_text(values["text"], f"column {columns.name('text')}")
        ids, was_cut = self.encoder.tokenize(text)
        return Encoded(rows=[Row(ids, [0])], key=text, content=[text], was_cut=was_cut)

    def _prepare(self, records: list[Record]) -> list[Record]:
        return self._recipe.add_features(records) if self._recipe.args.freeze_base else records

    def _describe(self, case: Case, record: Record, outputs: Sequence[Any]) -> Sequence[object]:
        ((_, chosen, probabilities),) = outputs
        labels = tuple(self._recipe.classes[at] for at in chosen)
        rounded = tuple(round(float(probabilities[at]), 4) for at in chosen)
        return (labels, rounded) if self._recipe.args.multi_label else (*labels, *rounded)


class EntityPredictor(_HeadPredictor):
    def _encode_input(self, values: Values, columns: Columns) -> Encoded:
        encoded: Encoded = self.encoder.encode(self._untag(values, columns), columns)
        return encoded

    def _untag(self, values: Values, columns: Columns) -> Values:
        if "tokens" not in values:
            return {"text": values["text"], "spans": []}
        tokens = read_words(values["tokens"], f"column {columns.name('tokens')}")
        return {"tokens": tokens, "tags": [OUTSIDE] * len(tokens)}

    def _describe(self, case: Case, record: Record, outputs: Sequence[Any]) -> Sequence[object]:
        text = case.values.get("text")
        if "tokens" in case.values or not isinstance(text, str):
            text = case.asked.key
        visible, entities = _count_composed(text), []
        for entity in sorted(self._recipe.choose_entities(record, outputs)):
            start, end = bisect_right(visible, entity.start) - 1, bisect_left(visible, entity.end)
            label = self._recipe.args.labels[entity.kind]
            entities.append({"start": start, "end": end, "label": label, "text": text[start:end]})
        return [entities]


def _count_composed(text: str) -> list[float]:
    """`count_visible` of the composed text that the model reads, at the positions of the file's
    own text. A position inside a composed character gets a number between two whole ones."""
    counts: list[float] = [0]
    before, cluster = 0, ""
    for character in text:
        composed = unicodedata.normalize("NFC", cluster + character)
        if unicodedata.combining(character) or len(composed) <= len(cluster):
            counts[-1] -= 0.5
            cluster = composed
        else:
            before, cluster = int(counts[-1]), unicodedata.normalize("NFC", character)
        counts.append(before + sum(not one.isspace() for one in cluster))
    return counts


class AnswerPredictor(Predictor):
    """Answers a prompt, or the last message of the user in a conversation."""

    def find_truth(self, values: Values, columns: Columns) -> object:
        role = next((role for role in ("messages", "conversations") if role in values), None)
        if role is None:
            return super().find_truth(values, columns)
        turns = read_turns(values[role], f"column {columns.name(role)}")
        return turns[-1] if turns and turns[-1].role == "assistant" else None

    def choose_input(self, values: Values, columns: Columns, tested: Encoded | None) -> Encoded:
        # A test falls back on an earlier answer of a conversation if the last one does not fit.
        return self._encode_input(values, columns)

    def _encode_input(self, values: Values, columns: Columns) -> Encoded:
        try:
            turns = list(read_conversation(values, columns, self._options))
        except UnusableRecord:  # The answer may be missing, which only the scores need.
            asking = {role: one for role, one in values.items() if role not in ANSWER_ROLES}
            turns = list(read_conversation(asking, columns, self._options))
        while turns and turns[-1].role == "assistant":
            turns.pop()
        if not any(turn.role == "user" for turn in turns):
            raise UnusableRecord("the conversation has no message of the user")
        empty = self._recipe.tokenizer.eos_token  # the only answer that every tokenizer knows
        answer = Turn("assistant", empty, learned=True, tools=turns[-1].tools)
        asked = (*(replace(turn, learned=False) for turn in turns), answer)
        encoded: Encoded = self.encoder.encode_conversation(asked)
        if not has_question(_make_record(encoded)):
            raise UnusableRecord("the prompt leaves no room for an answer; raise --max-length")
        return encoded

    def predict(self, cases: Sequence[Case]) -> Iterator[Sequence[object]]:
        runner, scorer = self._runner, self._recipe.scorer
        asked = [tuple(read_question(_make_record(case.asked)).prompt) for case in cases]
        tested = [_make_record(case.tested) for case in cases if case.tested]
        tested = [record for record in tested if has_question(record)]
        questions = [read_question(record) for record in tested]
        prompts = list(dict.fromkeys([*asked, *(tuple(one.prompt) for one in questions)]))
        with runner.autocast():
            limits = runner.micro_batches
            generated = scorer.generate(prompts, tokens=limits.tokens, size=limits.size)
        answers = dict(zip(prompts, generated, strict=True))
        outputs = predict_records(runner, tested)
        for record, question, own in zip(tested, questions, outputs, strict=True):
            self._recipe.count(self._sums, record, own)
            self._recipe.count_answer(self._sums, question, answers[tuple(question.prompt)])
        self.scored += len(tested)
        for prompt in asked:
            self.cut_answers += len(answers[prompt]) >= self._recipe.args.max_new_tokens
            text = scorer.decode(answers[prompt])
            self.empty_answers += not text
            yield [text]


PREDICTORS: Mapping[str, type[Predictor]] = {
    "SFT": AnswerPredictor,
    "TextClassification": LabelPredictor,
    "TokenClassification": EntityPredictor,
}
