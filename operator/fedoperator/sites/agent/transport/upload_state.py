"""Stores which pieces of an output the gateway has, so that a restarted agent can continue."""

import json
import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from fedoperator.sites.chunks import Chunk


@dataclass(slots=True, kw_only=True)
class UploadState:
    """The pieces of an output that the gateway has confirmed, because they are on its disk.

    folder: name of the gateway's temporary folder with the pieces. pieces: name of each file → its
    pieces.
    """

    folder: str
    chunks: dict[str, list[Chunk]] = field(default_factory=dict)

    @classmethod
    def read(cls, path: Path) -> Self | None:
        """The confirmed pieces in the file, or None if the file is missing or a crash has damaged
        it."""
        try:
            document = json.loads(path.read_bytes())
            chunks = {
                str(name): [Chunk(*map(int, chunk)) for chunk in chunks]
                for name, chunks in document["pieces"].items()
            }
            return cls(folder=str(document["folder"]), chunks=chunks)
        except (FileNotFoundError, ValueError, TypeError, KeyError, AttributeError):
            return None

    def write(self, path: Path) -> None:
        chunks = {
            name: [(chunk.start, chunk.stop, chunk.total) for chunk in chunks]
            for name, chunks in self.chunks.items()
        }
        document = {"folder": self.folder, "pieces": chunks}
        new = path.with_name(f"{path.name}.new")
        new.write_text(json.dumps(document))
        os.replace(new, path)

    def add(self, name: str, chunk: Chunk) -> None:
        self.chunks[name] = merge_adjacent([*self.chunks.get(name, ()), chunk])


def merge_adjacent(chunks: Iterable[Chunk]) -> list[Chunk]:
    """The pieces of one file in order, with neighbours joined into one piece."""
    found: list[Chunk] = []
    for chunk in sorted(chunks):
        if found and chunk.start <= found[-1].stop:
            last = found.pop()
            chunk = Chunk(last.start, max(last.stop, chunk.stop), chunk.total)
        found.append(chunk)
    return found
