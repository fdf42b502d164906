"""Defines how the processes of one aggregation, called shards, exchange their results."""

import json
import os
from collections.abc import Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol

from fedtrain.aggregation.shard_report import PassReport
from fedtrain.contract import MANIFEST_FILE, AggregateTask
from fedtrain.errors import TryAgain
from fedtrain.files.modelfiles import INDEX_SUFFIX
from fedtrain.files.publication import Publication, read_receipt


class UnpublishedFolder(Protocol):
    """A folder that is about to be published, such as `fedtrain.files.publication.Publication`."""

    path: Path

    def commit(self, text: str, files: dict[str, str] | None = None) -> str:
        """Write the manifest `text` and `files`, publish the folder, and return its manifest."""


class AlreadyPublished(Exception):
    """The model was published while this process waited: another pod did this shard's work."""


class Peers(Protocol):
    """Connects one shard to all the others, so that they make the same decisions.

    Of the `count` shards, the one with `index` 0 publishes the model.
    """

    index: int
    count: int

    def all_gather(self, number: int, report: PassReport) -> list[PassReport]:
        """Return all shards' reports on pass `number`, by index. Raises AlreadyPublished."""

    def publication(self) -> AbstractContextManager[UnpublishedFolder]:
        """The folder that all shards write to. Raises AlreadyPublished."""


class SingleShard:
    """The `Peers` of an aggregation that a single process does."""

    index = 0
    count = 1

    def __init__(self, task: AggregateTask, root: Path) -> None:
        self._folder = root / task.output

    def all_gather(self, number: int, report: PassReport) -> list[PassReport]:
        return [report]

    def publication(self) -> AbstractContextManager[UnpublishedFolder]:
        return Publication(self._folder, MANIFEST_FILE, f"{self._folder.name}-")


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
