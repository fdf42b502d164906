"""What the parts of a recipe know of it, so that they need not import its class."""

from typing import Any, Protocol

from fedtrain.recipes.settings import Settings
from fedtrain.recipes.training.context import TaskContext


class LoadedModel[S: Settings](Protocol):
    """A `Recipe`. A part that needs more of its own recipe extends this."""

    settings: S
    context: TaskContext
    model: Any
    tokenizer: Any

    def count_vocabulary(self) -> int: ...
