"""Turns a conversation with images into tokens, of which some stand for those images."""

import itertools
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from fedtrain.recipes.data import Encoded, remedies
from fedtrain.recipes.data.column_report import quote_name
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.images import Image
from fedtrain.recipes.data.record_types import Record, UnusableRecord
from fedtrain.recipes.data.threads import BATCH_SIZE
from fedtrain.recipes.sft.encoder import ExampleEncoder
from fedtrain.recipes.sft.images.decoding import load_pixels
from fedtrain.recipes.sft.images.processor import Processor
from fedtrain.recipes.sft.images.reader import ImageReader
from fedtrain.recipes.sft.reader import ExampleReader
from fedtrain.recipes.sft.template import ChatTemplate
from fedtrain.recipes.sft.tokens import ChatTokenizer
from fedtrain.recipes.sft.turns import Example, Turn, add_system_prompt, list_images

_SHADES = "█▓▒░·"
_SKETCH_COLUMNS, _SKETCH_ROWS = 48, 18


class _ImageTemplate(ChatTemplate):
    def __init__(self, tokenizer: Tokenizer, processor: Processor) -> None:
        super().__init__(tokenizer)
        self._processor = processor

    def expand(self, text: str, turns: Sequence[Turn]) -> str:
        first, *others = text.split(self._processor.token)
        images = list_images(turns)
        if len(others) != len(images):
            raise _foreign_token_error()
        expanded = map(self._processor.expand, images)
        return first + "".join(itertools.chain(*zip(expanded, others, strict=True)))


class ImageEncoder(ExampleEncoder):
    def __init__(
        self,
        reader: ExampleReader,
        tokenizer: Tokenizer,
        stops: Sequence[int],
        processor: Processor,
    ) -> None:
        super().__init__(reader, tokenizer, stops)
        assert isinstance(self._chat, ChatTokenizer)
        self._processor = processor
        self._template = self._chat.template = _ImageTemplate(tokenizer, processor)

    def describe(self) -> object:
        return [super().describe(), self._processor.describe()]

    def read_ahead(
        self, records: Iterable[tuple[str, Record]], columns: Columns
    ) -> Iterator[tuple[str, Record]]:
        assert isinstance(self.reader, ImageReader)
        for batch in itertools.batched(records, BATCH_SIZE, strict=False):
            # The processor remembers what it has found out about each size.
            yield from self.reader.open_ahead(batch, columns, self._processor.expand)

    def encode(self, example: Example) -> Encoded:
        assert not isinstance(example, str), "no shape has plain text"
        last = max(at for at, turn in enumerate(example) if turn.learned)
        if list_images(example[:last]):
            self._check_room(add_system_prompt(example[:last], self._system_prompt))
        images = [self._processor.measure(image) for image in list_images(example[:last])]
        encoded = super().encode(example)
        if any(self._processor.select(list(row.ids), images) is None for row in encoded.rows):
            raise _foreign_token_error()
        return replace(encoded, images=images)

    def _check_room(self, turns: Sequence[Turn]) -> None:
        """Raise UnusableRecord unless an answer can follow the last image of `turns`."""
        end = max(at for at, turn in enumerate(turns) if turn.images)
        end = next((at for at in range(end, len(turns)) if turns[at].learned), len(turns))
        prompt = self._template.render_prompt(turns[:end])
        length = len(self.tokenizer.encode(prompt, add_special_tokens=False, verbose=False))
        if length >= self.options.max_length:
            remedy = remedies.choose(
                "raise recipe.maxLength, or lower recipe.imageSize", predict="raise --max-length"
            )
            limit = self.options.max_length
            raise UnusableRecord(f"maxLength {limit} would cut an image or its question; {remedy}")

    def preview(self, record: Mapping[str, Any]) -> Iterator[str]:
        title, *lines = super().preview(record)
        yield title
        for image in record.get("images", ())[:1]:
            width, height = image.size
            yield f"Its first image, {quote_name(image.name)}, has {width} x {height} pixels:"
            yield from _sketch(image)
        yield from (abridge(line, self.tokenizer, self._processor) for line in lines)


def abridge(text: str, tokenizer: Tokenizer, processor: Processor) -> str:
    """The text with a count in place of each run of image tokens."""
    token = tokenizer.convert_ids_to_tokens(processor.token_id)
    return re.sub(
        f"(?:{re.escape(token)} ?)+", lambda run: f"{token} x {run[0].count(token)} ", text
    )


def _sketch(image: Image) -> Iterator[str]:
    """A coarse gray version, which shows in a terminal, a log and a web page alike."""
    width, height = image.size
    scale = min(_SKETCH_COLUMNS / width, 2 * _SKETCH_ROWS / height)  # A character is tall.
    columns, rows = max(1, round(width * scale)), max(1, round(height * scale / 2))
    gray = load_pixels(image).convert("L").resize((columns, rows)).tobytes()
    for start in range(0, len(gray), columns):
        yield "".join(_SHADES[value * len(_SHADES) // 256] for value in gray[start:][:columns])


def _foreign_token_error() -> UnusableRecord:
    return UnusableRecord("the record's text has the model's own token for images; remove it")
