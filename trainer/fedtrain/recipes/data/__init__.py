"""Turns a participant's files into tokens and labels, without torch or Transformers.

`files` finds the files and picks a reader, `examples` turns records into conversations or texts,
`tokens` applies the chat template, and `cache` stores the result. No message or log line of this
package contains anything that was read from a file, because logs leave the hospital.
"""

from fedtrain.recipes.data.cache import TokenDataset
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.preparation import prepare

__all__ = ["DataOptions", "TokenDataset", "prepare"]
