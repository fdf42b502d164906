"""Combines the files of all shards of an aggregation into one publication."""

import json
import os
from collections.abc import Mapping
from pathlib import Path

from fedtrain.aggregation.sharding.peers import AlreadyPublished
from fedtrain.contract import MANIFEST_FILE
from fedtrain.errors import TryAgain
from fedtrain.files.modelfiles import INDEX_SUFFIX
from fedtrain.files.publication import Publication, read_receipt


class MergedPublication:
    """Publishes a model whose files several shards have written to the folder `path`.

    The first shard moves the files rather than linking them, because readers reject hard links. If
    two pods of the first shard do so at once, each file reaches only one of them, and neither
    publishes an incomplete model.
    """

    def __init__(self, output: Path, path: Path) -> None:
        self._output = output
        self.path = path

    def commit(self, text: str, files: dict[str, str] | None = None) -> str:
        """Publish `files`, the manifest, and the model files that the indexes in `files` name."""
        with Publication(self._output, MANIFEST_FILE, f"{self._output.name}-") as new:
            for name in sorted(_list_indexed_files(files or {})):
                try:
                    os.rename(self.path / name, new.path / name)
                except FileNotFoundError:
                    if read_receipt(self._output, MANIFEST_FILE) is not None:
                        raise AlreadyPublished from None
                    message = f"{name} is gone: another instance of the first shard took it"
                    raise TryAgain("ShardDiffers", message) from None
            return new.commit(text, files)


def _list_indexed_files(files: Mapping[str, str]) -> set[str]:
    indexes = (text for name, text in files.items() if name.endswith(INDEX_SUFFIX))
    return {file for text in indexes for file in json.loads(text)["weight_map"].values()}
