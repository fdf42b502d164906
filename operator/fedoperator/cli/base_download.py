"""Copies a training's base model to this machine."""

import hashlib
import shutil
from pathlib import Path

from fedoperator.api.training import TrainingSpec
from fedoperator.cli.model_download import StoredModel, copy_from_claim
from fedoperator.client.training_reader import ClusterSource, LocalSource, Source
from fedoperator.common.errors import UsageError
from fedoperator.resources import volumes
from fedtrain import contract
from fedtrain.common import file_status


def is_available(source: Source) -> bool:
    return _locate(source) is not None


def check(source: Source, out: Path) -> None:
    """Raise UsageError unless the training has a base model to copy, and `out` is new."""
    if not is_available(source):
        what = "has no base model from the Hub or on a cluster's claim"
        raise UsageError(f"--base-out: {source.get_training().name} {what}; omit this flag")
    if file_status.exists(out):
        raise UsageError(f"--base-out: {out} already exists; choose a new directory")


def copy(source: Source, out: Path, image: str | None, *, with_weights: bool = True) -> None:
    """Copy the base model to the new directory `out`, and verify it if the training names its
    digest. On failure, removes `out` and raises UsageError."""
    check(source, out)
    base = _locate(source)
    assert base is not None
    try:
        if isinstance(source, ClusterSource):
            out.mkdir(parents=True)
            copy_from_claim(source, base, out, image, with_weights=with_weights)
        else:
            shutil.copytree(base.folder, out, copy_function=shutil.copyfile)
        if with_weights and base.digest:
            _verify(out, base.digest)
    except BaseException as error:
        shutil.rmtree(out, ignore_errors=True)
        if isinstance(error, OSError):
            raise UsageError(f"the base model was not copied to {out}: {error}") from error
        raise


def _locate(source: Source) -> StoredModel | None:
    """Where the base model is stored, or None if there is no copy to take."""
    training = source.get_training()
    fetched = training.status.base
    if isinstance(source, LocalSource):
        if fetched is None:
            return None
        return StoredModel(folder=str(source.folder.base()), digest=fetched.digest)
    if fetched is None:
        return _locate_on_claim(training.spec)
    return StoredModel(
        folder=contract.BASE_FOLDER,
        claim=volumes.claim_name(training),
        root=contract.training_folder(training.name, training.uid),
        digest=fetched.digest,
    )


def _locate_on_claim(spec: TrainingSpec) -> StoredModel | None:
    """A participant's copy of spec.model.base."""
    base = spec.model.base
    if base is None:
        return None
    # Prefer a copy that a participant in this cluster has mounted, because that one exists.
    hosted = [party for party in spec.parties if not party.site]
    at_sites = [party for party in spec.parties if party.site]
    for party in [*hosted, *at_sites]:
        own = spec.base_for(party)
        if own is not None:
            return StoredModel(folder=own.path or "", claim=own.claim_name, digest=base.digest)
    return None


def _verify(folder: Path, wanted: str) -> None:
    digest = _compute_digest(folder)
    if digest != wanted:
        raise UsageError(f"the copy of the base model has the digest {digest}, not {wanted}")


def _compute_digest(folder: Path) -> str:
    hashes = {}
    for path in filter(file_status.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256")
        hashes[path.relative_to(folder).as_posix()] = digest.hexdigest()
    return contract.base_digest(hashes)
