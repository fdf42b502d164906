"""Makes the tokens of an example for an encoder-decoder model: one prompt and one answer."""

from fedtrain.recipes.data import DataOptions, Row
from fedtrain.recipes.data.encoding import Tokenizer, describe_tokenizer, find_unknown_token
from fedtrain.recipes.data.record_types import UnusableRecord, Unwritable
from fedtrain.recipes.sft.tokens import check_vocabulary
from fedtrain.recipes.sft.turns import Example, Turn

_REMEDY = (
    "replace the characters that it lacks (for T5, these include { } < ~ ^, emoji and Chinese), "
    "or use a model such as mT5 or BART"
)


class PairTokenizer:
    """Tokenizes as `tokenizer(prompt, text_target=answer)` does, without a chat template.

    The prompt has a line for each message before the answer. Prompt and answer may each have
    `options.max_length` tokens.
    """

    def __init__(self, tokenizer: Tokenizer, options: DataOptions) -> None:
        self._tokenizer, self._options = tokenizer, options

    def describe(self) -> object:
        """Return everything about the model that the tokens depend on."""
        return ["pairs", describe_tokenizer(self._tokenizer), self._tokenizer.truncation_side]

    def encode(self, example: Example) -> tuple[list[Row], bool]:
        """Return the example's only row, and whether it was cut. Raises UnusableRecord."""
        tokenizer, limit = self._tokenizer, self._options.max_length
        prompt, answer = _split_example(example)
        answer = answer.removesuffix(tokenizer.eos_token)
        tokens = tokenizer(prompt, text_target=answer, verbose=False)
        ids, labels = tokens["input_ids"], tokens["labels"]
        if not ids:
            raise UnusableRecord("the prompt has no token")
        if labels[-1:] != [tokenizer.eos_token_id]:
            labels.append(tokenizer.eos_token_id)
        was_cut = max(len(ids), len(labels)) > limit
        # A cut prompt keeps its special tokens, but a cut answer must not teach the model to stop.
        if len(ids) > limit:
            ids = tokenizer.encode(prompt, truncation=True, max_length=limit)
        rows = [Row(ids[:limit], labels[:limit])]
        check_vocabulary(rows, self._options.vocabulary_size)
        return rows, was_cut

    def encode_prompt(self, example: Example) -> tuple[list[Row], bool]:
        """Like `encode` with an empty answer, so that only the prompt can be cut."""
        prompt, _ = _split_example(example)
        return self.encode((Turn("user", prompt), Turn("assistant", "", learned=True)))

    def check_unknown(self, example: Example, row: Row) -> list[str]:
        """Remarks on text that became the unknown token, as braces and Chinese do for T5.

        Raises UnusableRecord if the model would learn to write that token, or to guess its answer.
        """
        if (unknown := find_unknown_token(self._tokenizer)) is None:
            return []
        if unknown in row.labels:
            raise Unwritable(f"the tokenizer does not know a part of the answer; {_REMEDY}")
        if unknown not in row.ids:
            return []
        # The system prompt is left out, because a long one would outweigh the record's own text.
        prompt, _ = _split_example(example, skipped_role="system")
        tokens = self._tokenizer(prompt, return_offsets_mapping=True, verbose=False)
        spans = zip(tokens["input_ids"], tokens["offset_mapping"], strict=True)
        if 2 * sum(end - start for token, (start, end) in spans if token == unknown) > len(prompt):
            raise UnusableRecord(f"the tokenizer does not know most of the prompt; {_REMEDY}")
        return ["has text in its prompt that the tokenizer does not know"]


def _split_example(example: Example, skipped_role: str | None = None) -> tuple[str, str]:
    assert not isinstance(example, str), "no column is read as plain text"
    if any(turn.tools or not turn.is_plain for turn in example):
        raise UnusableRecord("an encoder-decoder model has no template for tools or reasoning")
    answers = [at for at, turn in enumerate(example) if turn.learned and at]
    if len(answers) != 1:
        raise UnusableRecord(
            "an encoder-decoder model learns one answer after a prompt; make a record of each "
            "answer, with weight 0 for the earlier ones"
        )
    *before, answer = example[: answers[0] + 1]
    return "\n".join(turn.content for turn in before if turn.role != skipped_role), answer.content
