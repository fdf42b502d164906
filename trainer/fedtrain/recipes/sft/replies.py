"""Turns the tokens of an answer into the text that is scored and shown."""

from collections.abc import Sequence

from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.sft.template import Frame


class ReplyDecoder:
    """Leaves out special tokens, and what the template or a thought puts before the reply."""

    def __init__(self, tokenizer: Tokenizer, frame: Frame) -> None:
        self._tokenizer, self._frame = tokenizer, frame
        self._skipped = {
            number
            for number, token in tokenizer.added_tokens_decoder.items()
            if token.special and not frame.is_marker(token.content)
        }

    def decode(self, ids: Sequence[int]) -> str:
        text = self._tokenizer.decode([n for n in ids if n not in self._skipped])
        return self._frame.find_reply(self.skip_reasoning(text), is_generated=True).strip()

    def skip_reasoning(self, text: str) -> str:
        """gpt-oss reasons in a channel before that of the reply."""
        lead = self._frame.lead
        return text[text.index(lead) :] if lead.strip() and lead in text else text
