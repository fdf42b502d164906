"""How version 0.6.0 read images. This is apart from `v0_6`, because it needs Pillow."""

from collections.abc import Sequence
from dataclasses import replace

from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.images import Image
from fedtrain.recipes.data.reader import Values
from fedtrain.recipes.sft.images.reader import SHAPES_WITH_PROMPT, ImageReader
from fedtrain.recipes.sft.turns import Turn


class Images06(ImageReader):
    """It needed a prompt, read no bytes within a message, repeated an image that a part and the
    column both name, and scaled more than 8 bits by the most extreme pixels."""

    shapes = SHAPES_WITH_PROMPT

    def create_columns(self, kind: type[Columns] = Columns) -> Columns:
        columns = super().create_columns(kind)
        columns.binary_keys = ()
        return columns

    def drop_repeated(self, turns: Sequence[Turn], from_column: list[Image]) -> list[Image]:
        return from_column

    def read_conversation(self, values: Values, columns: Columns) -> tuple[Turn, ...]:
        return tuple(
            replace(turn, images=tuple(replace(image, trims=False) for image in turn.images))
            for turn in super().read_conversation(values, columns)
        )
