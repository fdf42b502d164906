"""Gives each turn of a conversation its images, from a column or from the parts of its content."""

import functools
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.images import Image
from fedtrain.recipes.data.lists import parse_list
from fedtrain.recipes.data.reader import Content, Values
from fedtrain.recipes.data.record_types import Location, Record, UnusableRecord
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.images.decoding import open_embedded, open_named
from fedtrain.recipes.sft.members import Members, is_empty
from fedtrain.recipes.sft.messages import MessageReader, list_parts, read_content
from fedtrain.recipes.sft.reader import ExampleReader
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.sft.turns import PLACEHOLDER, Example, Turn, list_images

_SOURCES = "IMAGES"
"""The key of a record's `_Sources` among its values, whose own keys are lowercase."""
_PART_TYPES = ("image", "image_url")
_PART_SOURCES = ("image", "path", "url", "image url")
_AROUND_PLACEHOLDER = re.compile(rf"\s*{PLACEHOLDER}\s*")
_OTHER_PLACEHOLDER = re.compile(r"<\|?(video|audio)(_\w+| \d+)?\|?>")
_NO_MEDIA = "video and audio are not read"
_FROM_COLUMN = Image(digest="", name="", extension="", size=(0, 0))
"""Stands for the column's next image, until the whole conversation is known."""


@dataclass(frozen=True, slots=True)
class _Sources:
    """A record's cells with images, and where its paths start. It counts as a short text."""

    cells: Sequence[object] = field(repr=False)
    open_path: Callable[[str], Image] = field(repr=False)

    def open(self, value: object, what: str) -> Image:
        """A path, a data URL, or a file as `datasets` embeds it. Raises UnusableRecord."""
        if isinstance(value, dict):
            name = value.get("path") or value.get("url")
            if isinstance(data := value.get("bytes"), bytes):
                return open_embedded(str(name or f"in {what}"), data)
            value = name
        if isinstance(value, bytes):
            return open_embedded(f"in {what}", value)
        read_text(value, f"an image in {what}")
        return self.open_path(str(value).strip())  # A file's name keeps its own form of accents.

    def open_all(self, what: str) -> list[Image]:
        images: list[Image] = []
        for cell in self.cells:
            if isinstance(cell, str) and cell.lstrip().startswith("["):
                cell = parse_list(cell) or cell
            images += (self.open(one, what) for one in (cell if isinstance(cell, list) else [cell]))
        return images


class _ImageMessages(MessageReader):
    part_keys = ("type", "detail", "index", *_PART_SOURCES)

    def __init__(self, sources: _Sources) -> None:
        self._sources = sources

    def read_question(self, turn: Turn, message: Members, what: str) -> Turn:
        parts = list_parts(message.get("content") or message.get("value"))
        if all(part.get("type") == "text" for part in parts):
            return super().read_question(turn, message, what)
        content, images = "", list[Image]()
        for part in parts:
            kind = str(part.get("type"))
            if kind in _PART_TYPES:
                source = next((part[key] for key in _PART_SOURCES if part.get(key)), None)
                content += PLACEHOLDER
                images.append(self._sources.open(source, what) if source else _FROM_COLUMN)
            elif "video" in kind or "audio" in kind:
                raise UnusableRecord(f"{what} has a part with a video or audio; {_NO_MEDIA}")
            else:
                text = read_content({"content": [part]}, what)
                content += text
                images += [_FROM_COLUMN] * text.count(PLACEHOLDER)
        return replace(turn, content=content, images=tuple(images))


class ImageReader(ExampleReader):
    image_roles = ("images", "image")
    shapes = tuple(shape for shape in ExampleReader.shapes if "text" not in shape[0])

    def __init__(self, options: DataOptions, settings: SFTSettings) -> None:
        super().__init__(options, settings)
        # Several questions about one image usually follow each other.
        self._open_named = functools.lru_cache(maxsize=256)(open_named)

    def read_file(
        self, path: Path, columns: Columns, location: Location, notes: list[str]
    ) -> Iterator[Record]:
        folder = path.parents[len(PurePosixPath(location.file).parts) - 1]
        open_path = functools.partial(self._open_named, beside=path.parent, folder=folder)
        for record in super().read_file(path, columns, location, notes):
            if isinstance(record.values, UnusableRecord):
                yield record
                continue
            values = dict(record.values)
            roles = [role for role in columns.image_roles if role in values]
            cells = [values[role] for role in roles if not is_empty(values[role])]
            values |= dict.fromkeys(roles) | {_SOURCES: _Sources(cells, open_path)}
            yield replace(record, values=values)

    def read(self, values: Values, columns: Columns, unread: Sequence[str] = ()) -> Example:
        turns = self.build_example(values, columns)
        assert not isinstance(turns, str), "no shape has plain text"
        has_other_media = any("video" in name or "audio" in name for name in unread)
        if has_other_media and any(_OTHER_PLACEHOLDER.search(turn.content) for turn in turns):
            raise UnusableRecord(f"the record has a placeholder for other media; {_NO_MEDIA}")
        return turns

    def read_conversation(self, values: Values, columns: Columns) -> tuple[Turn, ...]:
        sources = self._use_sources(values)
        turns = super().read_conversation(values, columns)
        return _place_images(turns, sources.open_all(f"column {columns.name('images')}"))

    def find_truth(self, values: Values, columns: Columns) -> object:
        self._use_sources(values)
        return super().find_truth(values, columns)

    def write(self, example: Example, values: Values) -> Content:
        assert not isinstance(example, str), "no shape has plain text"
        content, images = super().write(example, values), list_images(example)
        names = [f"images/{image.digest}{image.extension}" for image in images]
        files = dict(zip(names, images, strict=True))
        return replace(content, values=content.values | {"images": names}, images=files)

    def _use_sources(self, values: Values) -> _Sources:
        sources = values[_SOURCES]
        assert isinstance(sources, _Sources), "`read_file` has added them"
        self.messages = _ImageMessages(sources)
        return sources


def _place_images(turns: Sequence[Turn], from_column: list[Image]) -> tuple[Turn, ...]:
    """Without any placeholder, the column's images precede the first question, as in TRL."""
    turns = [_mark_placeholders(turn) for turn in turns]
    wanted = list_images(turns).count(_FROM_COLUMN)
    first = next((at for at, turn in enumerate(turns) if turn.role == "user"), None)
    if from_column and not wanted and first is not None:
        wanted, asked = len(from_column), turns[first]
        images = (_FROM_COLUMN,) * wanted + asked.images
        turns[first] = replace(asked, content=PLACEHOLDER * wanted + asked.content, images=images)
    if wanted != len(from_column):
        raise UnusableRecord(
            f"the number of {PLACEHOLDER} placeholders is {wanted}, but that of images is "
            f"{len(from_column)}; give each image one placeholder, or remove them all"
        )
    left = iter(from_column)
    return tuple(_fill_images(turn, left) for turn in turns)


def _mark_placeholders(turn: Turn) -> Turn:
    """The space around a placeholder goes, because a server gets typed parts without any."""
    count = turn.content.count(PLACEHOLDER)
    if count and turn.role != "user":
        raise UnusableRecord(f"only the user's messages may have an {PLACEHOLDER} placeholder")
    content = _AROUND_PLACEHOLDER.sub(PLACEHOLDER, turn.content)
    return replace(turn, content=content, images=turn.images or (_FROM_COLUMN,) * count)


def _fill_images(turn: Turn, left: Iterator[Image]) -> Turn:
    images = [next(left) if image is _FROM_COLUMN else image for image in turn.images]
    return replace(turn, images=tuple(images))
