"""Says whose fault it is that a model cannot be rebuilt: the patch's or the old model's."""

import contextlib
from collections.abc import Iterator
from typing import ClassVar

from fedtrain.contract import PatchExit


class PatchError(Exception):
    """The model cannot be rebuilt, so the site must fetch it whole."""

    exit: ClassVar[PatchExit]
    summary: ClassVar[str]


class BadPatch(PatchError):
    """A patch or the new manifest is malformed, or they do not lead to the wanted model."""

    exit = PatchExit.BAD_PATCH
    summary = "bad patch"


class DamagedModel(PatchError):
    """The old model is missing, has changed, or is not the one that the first patch applies to."""

    exit = PatchExit.DAMAGED_MODEL
    summary = "damaged model"


@contextlib.contextmanager
def blame(kind: type[PatchError], what: object) -> Iterator[None]:
    """Turn a ValueError, which the readers raise for invalid files, into `kind`."""
    try:
        yield
    except ValueError as error:
        raise kind(f"{what}: {error}") from error
