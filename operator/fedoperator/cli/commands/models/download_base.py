"""Copies the base model that a training has fetched from the hub to this machine."""

import hashlib
import shutil
from pathlib import Path

from fedoperator.api.training import Training
from fedoperator.client.training_reader import ClusterSource, LocalSource, Source
from fedoperator.common.errors import UsageError
from fedtrain import contract


def check(training: Training, out: Path) -> None:
    """Raise UsageError unless the training has a fetched base model, and `out` is new."""
    if training.status.base is None:
        raise UsageError(
            f"--base-out: {training.name} has no base model from the Hub; omit this flag"
        )
    if out.exists():
        raise UsageError(f"--base-out: {out} already exists; choose a new directory")


def copy(found: Source, out: Path, image: str | None) -> None:
    """Copy the base model to the new directory `out` and verify it against status.base.digest. On
    failure, removes `out` and raises UsageError."""
    training = found.get_training()
    check(training, out)
    assert training.status.base is not None
    try:
        _copy_files(found, out, image)
        if (digest := _compute_digest(out)) != (wanted := training.status.base.digest):
            raise UsageError(f"the copy of the base model has the digest {digest}, not {wanted}")
    except BaseException as error:
        shutil.rmtree(out, ignore_errors=True)
        if isinstance(error, OSError):
            raise UsageError(f"the base model was not copied to {out}: {error}") from error
        raise


def _copy_files(found: Source, out: Path, image: str | None) -> None:
    if isinstance(found, LocalSource):
        shutil.copytree(found.folder.base(), out, copy_function=shutil.copyfile)
    else:
        assert isinstance(found, ClusterSource)
        from fedoperator.cli.commands.models import download

        download.download_base(found, out, image)


def _compute_digest(folder: Path) -> str:
    hashes = {}
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256")
        hashes[path.relative_to(folder).as_posix()] = digest.hexdigest()
    return contract.base_digest(hashes)
