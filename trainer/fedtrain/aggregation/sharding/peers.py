"""Defines how the processes of one aggregation, called shards, exchange their results."""

from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol

from fedtrain.aggregation.shard_report import PassReport
from fedtrain.contract import MANIFEST_FILE, AggregateTask
from fedtrain.files.publication import Publication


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
