"""Publishes a round's patch, just before its model."""

import os
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.common import file_status
from fedtrain.contract import (
    MANIFEST_FILE,
    PATCH_DESCRIPTOR,
    TEMPORARY_PREFIX,
    AggregateTask,
    Patch,
    global_folder,
    parse_global_folder,
)
from fedtrain.errors import TryAgain
from fedtrain.files import publication
from fedtrain.files.digest import digest_bytes


def describe(
    task: AggregateTask,
    base: GlobalModel,
    digest: str,
    codec: Mapping[str, Any],
    files: Mapping[str, int],
) -> Patch:
    """The descriptor of the patch from `base` to the model whose tensors have `digest`."""
    number, n = parse_global_folder(task.output)
    base_round, base_n = parse_global_folder(task.model.path)
    return Patch(
        round=number,
        n=n,
        digest=digest,
        base_round=base_round,
        base_n=base_n,
        base=base.digest,
        schema=digest_bytes(base.schema_text.encode()),
        codec=dict(codec),
        files=files,
    )


def publish(patch: Patch, root: Path, staged: Path) -> None:
    """Move the patch's files out of the unpublished model's folder `staged`, and publish them.

    Raises TryAgain (ShardDiffers) if another instance of the first shard took a file.
    """
    if _is_wanted(patch, root):
        try:
            _move_files(patch, root, staged)
        except FileNotFoundError as error:
            if _is_wanted(patch, root):
                message = f"{error.filename} is gone: another aggregator took it"
                raise TryAgain("ShardDiffers", message) from None
    for name in patch.files:
        (staged / name).unlink(missing_ok=True)


def _is_wanted(patch: Patch, root: Path) -> bool:
    """Whether neither this very patch nor its model has been published by an earlier process."""
    model = root / global_folder(patch.round, patch.n)
    return (
        publication.read_receipt(root / patch.folder, PATCH_DESCRIPTOR) != patch.to_json()
        and publication.read_receipt(model, MANIFEST_FILE) is None
    )


def _move_files(patch: Patch, root: Path, staged: Path) -> None:
    folder = root / patch.folder
    label = f"{folder.name}-"
    with publication.Publication(folder, PATCH_DESCRIPTOR, label) as new:
        for name in patch.files:
            os.rename(staged / name, new.path / name)
        if file_status.exists(folder) and _is_wanted(patch, root):
            # A process died between its patch and its model, and an update has changed since.
            # Pruning removes the renamed folder.
            os.rename(folder, folder.with_name(f"{TEMPORARY_PREFIX}{label}{uuid.uuid4().hex}"))
        new.commit(patch.to_json())
