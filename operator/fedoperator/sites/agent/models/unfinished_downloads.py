"""Finds the downloads of models and patches that a site has begun, whose round may be over."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models.download import has_expired
from fedoperator.sites.records import nofollow, storage
from fedtrain import contract

_NAME = re.compile(r"(.+)\.global\.([0-9]{1,9})\.([0-9]{1,9})")


@dataclass(frozen=True, slots=True, kw_only=True)
class Download:
    """The folder `path`, which holds a part of the model global/<round>/<n>, or of its patches."""

    path: Path
    training: str
    round: int
    n: int
    is_patches: bool

    @property
    def model(self) -> str:
        return contract.global_folder(self.round, self.n)

    @property
    def model_name(self) -> str:
        """As `storage.model_name`."""
        return f"{self.training}/{self.model}"


def list_downloads(folder: RunDir) -> Iterator[Download]:
    for path in nofollow.list_folder(folder.exchange, folder.exchange / storage.STAGING):
        name = path.name.removeprefix(contract.TEMPORARY_PREFIX)
        if match := _NAME.fullmatch(name.removeprefix(storage.PATCHING_PREFIX)):
            yield Download(
                path=path,
                training=match[1],
                round=int(match[2]),
                n=int(match[3]),
                is_patches=name.startswith(storage.PATCHING_PREFIX),
            )


def list_earlier(folder: RunDir, offer: Offer) -> list[Download]:
    """The downloads for models of the same training that precede the task's, newest first."""
    if offer.task.model is None or offer.task.role is contract.Role.OPEN:
        return []
    training = storage.training_folder(folder, offer).name
    number, _ = contract.parse_global_folder(offer.task.model.path)
    found = [one for one in list_downloads(folder) if one.training == training]
    return sorted((one for one in found if one.round < number), key=lambda one: -one.round)


def list_resumable(folder: RunDir) -> set[Path]:
    """The downloads that a later task may continue: those that have moved within a day, and whose
    model is newer than any that the site has."""
    resumable = set()
    for one in list_downloads(folder):
        models = storage.list_models(folder, folder.exchange / one.training)
        is_ahead = all(int(path.parent.name) < one.round for path in models)
        if is_ahead and not has_expired(one.path):
            resumable.add(one.path)
    return resumable
