"""Loads the pixels of each micro-batch in threads, shortly before the model needs them."""

import itertools
from collections import deque
from collections.abc import Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np

from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.images import Image
from fedtrain.recipes.sft.images.processor import Processor
from fedtrain.recipes.sft.objective import LanguageModel, NextTokenObjective
from fedtrain.recipes.training.batches import Batch, Record, order_rows

_AHEAD = 4
"""How many micro-batches may have their pixels in memory before their turn. Each has a thread."""

_Rows = tuple[tuple[Image, ...], ...]


@dataclass(slots=True)
class _Upcoming:
    rows: _Rows
    pixels: Future[dict[str, Any]] | None = None


class _VisionModel(LanguageModel, Protocol):
    processor: Processor


class ImageObjective(NextTokenObjective):
    """A batch's `images` is an array with a tuple of them for each row."""

    recipe: _VisionModel
    loads_inputs = True

    def __init__(self, recipe: _VisionModel) -> None:
        super().__init__(recipe)
        self._processor = recipe.processor
        self._threads, self._upcoming = ThreadPoolExecutor(_AHEAD), deque[_Upcoming]()

    def collate(self, records: Iterable[Record]) -> Batch:
        records = list(records)
        rows = [(row, record) for record in records for row in split_record(record)]
        images: Any = np.empty(len(rows), object)
        for at, position in enumerate(order_rows([row for row, _ in rows])):
            row, record = rows[position]
            images[at] = self._processor.select(row["input_ids"], record.get("images", ()))
            assert images[at] is not None, "the encoder has checked the tokens"
        return super().collate(records) | {"images": images}

    def prefetch(self, parts: Sequence[Batch]) -> None:
        self._upcoming.extend(_Upcoming(rows) for rows in map(_list_rows, parts) if any(rows))
        self._start_loading()

    def load_inputs(self, part: Batch) -> Batch:
        inputs = {name: values for name, values in part.items() if name != "images"}
        if not any(rows := _list_rows(part)):
            return inputs
        return inputs | self._take_pixels(rows) | self._processor.mark_tokens(part["input_ids"])

    def make_up(self, length: int) -> Record:
        """As many of the largest images as fit, since the vision tower needs memory for each."""
        image = self._processor.make_up(length - 5)
        own = self.recipe.tokenizer.encode(self._processor.expand(image), add_special_tokens=False)
        own.append(0)  # Qwen's models would take the tokens of adjacent images for one.
        count = max(0, length - 2) // len(own)
        text = length - count * len(own)
        labels = [IGNORED] * (length - text) + [0] * text
        return {"input_ids": own * count + [0] * text, "labels": labels, "images": [image] * count}

    def _take_pixels(self, rows: _Rows) -> dict[str, Any]:
        # A round that its clock has ended leaves micro-batches whose turn never comes.
        while self._upcoming and self._upcoming[0].rows != rows:
            self._upcoming.popleft()
        loading = self._upcoming.popleft().pixels if self._upcoming else None
        pixels = self._processor.load(rows) if loading is None else loading.result()
        self._start_loading()
        return pixels

    def _start_loading(self) -> None:
        for upcoming in itertools.islice(self._upcoming, _AHEAD):
            if upcoming.pixels is None:
                upcoming.pixels = self._threads.submit(self._processor.load, upcoming.rows)


def _list_rows(part: Batch) -> _Rows:
    images: Any = part.get("images", ())
    return tuple(images)
