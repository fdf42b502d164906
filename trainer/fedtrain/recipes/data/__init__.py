"""Turns a participant's files into tokens and labels, without torch or Transformers.

`files` finds the files, a recipe's `Reader` makes an example of each record, its `Encoder` turns
that into tokens, and `cache` stores the result. `pieces` shares that work among processes.

No message or log line of this package contains anything that was read from a file, because logs
leave the hospital, unless `DataOptions.for_owner` says that it does not.

With `DataOptions.private`, each record is read on its own: no record fails a file, or decides how
another is read. docs/reference/data.md lists where a format makes that impossible.
"""

from fedtrain.recipes.data.cache import TokenDataset
from fedtrain.recipes.data.encoding import IGNORED, Encoded, Encoder, Row
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.preparation import Split, prepare, prepare_splits

__all__ = [
    "IGNORED",
    "DataOptions",
    "Encoded",
    "Encoder",
    "Row",
    "Split",
    "TokenDataset",
    "prepare",
    "prepare_splits",
]
