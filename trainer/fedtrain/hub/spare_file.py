"""Lets a pod's copy overwrite its last large file, which is much faster than making a new one.

A sent update becomes the next global model, and the model before that becomes the next update. So a
resident pod never has more than two such files, as without the spare. With a mounted volume there
is no spare, and the functions do nothing.
"""

import os
from contextlib import suppress
from pathlib import Path

from fedtrain.contract import COPIES_ENV, GLOBAL_FOLDER, ROOT_ENV
from fedtrain.files import publication

MODEL_FILES = "model*.safetensors"
"""The pattern of a global model's file, or of its shards."""


def keep(file: Path) -> None:
    """Make a file that nobody needs any more the spare, if it exists. Raises OSError."""
    if spare := _locate():
        with suppress(FileNotFoundError):
            file.replace(spare)


def move_to(target: Path) -> None:
    """Give the spare, if there is one, the name of a file to overwrite. Raises OSError."""
    if spare := _locate():
        with suppress(FileNotFoundError):
            spare.replace(target)


def reserve(size: int) -> None:
    """Make the spare as large as the update, so that no checkpoint can take that room, and the
    spare takes no other. Raises OSError."""
    if spare := _locate():
        with spare.open("ab") as file:
            file.truncate(size)
            publication.preallocate(file.fileno(), size)


def measure() -> int:
    """The bytes that the spare takes on the disk. Raises OSError."""
    if spare := _locate():
        with suppress(FileNotFoundError):
            return spare.stat().st_blocks * 512
    return 0


def _locate() -> Path | None:
    if COPIES_ENV not in os.environ:
        return None
    # This folder is removed with its pod, even if the copy stays for an update.
    return Path(os.environ[ROOT_ENV], GLOBAL_FOLDER, ".spare")
