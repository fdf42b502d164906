"""How a recipe tells a site's agent which files it trains on. The list stays at the site."""

import dataclasses
import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

TRAINED_FILES_NOTE = "data-files.json"
"""File in `FEDTRAIN_LEDGER` with the `TrainedFiles` of a task, from before its first step."""

TESTED_FILES_NOTE = "tested-files.json"
"""The same for all files that an evaluating process has read, including those to train on."""

MAX_LISTED_FILES = 1000
_NAME_LIMIT = 255
_DIGEST = re.compile("[a-z0-9]{1,16}:[0-9a-f]{32,64}")

TRAINED_FILES_LIMIT = MAX_LISTED_FILES * (12 * _NAME_LIMIT + 200)
"""The most bytes in that file. JSON needs up to 12 for a character."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFile:
    """A file's path within the data folder, and the size and digest of its bytes as stored."""

    name: str
    size: int
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainedFiles:
    """The files that a task trains on.

    Attributes:
        listed: The first `MAX_LISTED_FILES` of them. A very long name has lost its beginning.
        count, size: The number of all files, and their bytes.
        digest: Covers the whole name, the size and the digest of each of them.
        images: One digest of the image files that their records name, if there are any. It is the
            SHA-256 of what `b3sum --length 16` prints for their sorted paths in the data folder.
    """

    listed: tuple[DataFile, ...]
    count: int
    size: int
    digest: str
    images: str | None = None

    @classmethod
    def from_files(cls, files: Sequence[DataFile], images: str | None = None) -> Self:
        whole = hashlib.sha256()
        for file in files:
            whole.update(f"{json.dumps([file.name, file.size, file.digest])}\n".encode())
        return cls(
            listed=tuple(map(_shorten_name, files[:MAX_LISTED_FILES])),
            count=len(files),
            size=sum(file.size for file in files),
            digest=f"sha256:{whole.hexdigest()}",
            images=images,
        )

    def to_json(self) -> str:
        return json.dumps(dataclasses.asdict(self)) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse an untrusted note, ignoring the fields of later versions. Raises ValueError."""
        try:
            note = json.loads(text)
            listed = tuple(
                DataFile(name=one["name"], size=one["size"], digest=one["digest"])
                for one in note["listed"]
            )
            found = cls(
                listed=listed,
                count=note["count"],
                size=note["size"],
                digest=note["digest"],
                images=note.get("images"),
            )
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not a list of data files: {error}") from error
        found._check()
        return found

    def _check(self) -> None:
        numbers = (self.count, self.size, *(file.size for file in self.listed))
        if not all(type(number) is int and 0 <= number < 2**63 for number in numbers):
            raise ValueError("the count and the sizes must be whole numbers from 0")
        if len(self.listed) > min(self.count, MAX_LISTED_FILES):
            raise ValueError(f"it lists more files than it counts, or over {MAX_LISTED_FILES}")
        images = () if self.images is None else (self.images,)
        for digest in (self.digest, *images, *(file.digest for file in self.listed)):
            if type(digest) is not str or not _DIGEST.fullmatch(digest):
                raise ValueError("a digest must have the form ALGORITHM:HEX")
        for file in self.listed:
            if type(file.name) is not str or len(file.name) > _NAME_LIMIT:
                raise ValueError(f"a name must be text of at most {_NAME_LIMIT} characters")


def _shorten_name(file: DataFile) -> DataFile:
    if len(file.name) <= _NAME_LIMIT:
        return file
    return dataclasses.replace(file, name=f"...{file.name[3 - _NAME_LIMIT :]}")
