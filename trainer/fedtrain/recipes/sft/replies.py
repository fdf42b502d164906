"""Turns the tokens of an answer into the text that is scored and shown."""

from collections.abc import Sequence

from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.sft.template import Frame


class ReplyDecoder:
    """Leaves out special tokens, and what the template or a thought puts before the reply."""

    def __init__(self, tokenizer: Tokenizer, frame: Frame, *, old: bool = False) -> None:
        """With `old`, keep a channel of reasoning, as versions before 0.5.0 did."""
        self._tokenizer, self._frame = tokenizer, frame
        self._lead = "" if old or not frame.lead.strip() else frame.lead
        self._skipped = {
            number
            for number, token in tokenizer.added_tokens_decoder.items()
            if token.special and not frame.is_marker(token.content)
        }

    def decode(self, ids: Sequence[int]) -> str:
        text = self._tokenizer.decode([n for n in ids if n not in self._skipped])
        if self._lead and self._lead in text:  # gpt-oss reasons in a channel before this one.
            text = text[text.index(self._lead) :]
        return self._frame.find_reply(text, is_generated=True).strip()
