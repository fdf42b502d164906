"""Remembers which chunks the gateway has confirmed, so that a restarted agent can resume."""

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from fedoperator.protocol.chunks import Chunk
from fedtrain.common.atomic import replace_file


@dataclass(slots=True, kw_only=True)
class UploadState:
    """The chunks of each file that are on the gateway's disk, in its staging `folder`."""

    folder: str
    chunks: dict[str, list[Chunk]] = field(default_factory=dict)

    @classmethod
    def read(cls, path: Path) -> Self | None:
        """Read the state; None if the file is missing or a crash has damaged it."""
        try:
            document = json.loads(path.read_bytes())
            chunks = {
                str(name): [Chunk(*map(int, chunk)) for chunk in chunks]
                for name, chunks in document["pieces"].items()
            }
            return cls(folder=str(document["folder"]), chunks=chunks)
        except FileNotFoundError, ValueError, TypeError, KeyError, AttributeError:
            return None

    def write(self, path: Path) -> None:
        chunks = {
            name: [(chunk.start, chunk.stop, chunk.total) for chunk in chunks]
            for name, chunks in self.chunks.items()
        }
        replace_file(path, json.dumps({"folder": self.folder, "pieces": chunks}))

    def count(self, name: str) -> int:
        """The number of a file's bytes that the gateway has confirmed."""
        return sum(chunk.size for chunk in self.chunks.get(name, ()))

    def add(self, name: str, chunk: Chunk) -> None:
        self.chunks[name] = merge_adjacent([*self.chunks.get(name, ()), chunk])


def merge_adjacent(chunks: Iterable[Chunk]) -> list[Chunk]:
    """Sort the chunks of one file, and merge those that touch."""
    found: list[Chunk] = []
    for chunk in sorted(chunks):
        if found and chunk.start <= found[-1].stop:
            last = found.pop()
            chunk = Chunk(last.start, max(last.stop, chunk.stop), chunk.total)
        found.append(chunk)
    return found
