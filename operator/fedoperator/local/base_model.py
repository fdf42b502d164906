"""Fetches the base model that `spec.model.base.hub` names, for `fedtrain run`.

The files go to the usual Hugging Face cache. A snapshot there may hold whatever other programs have
downloaded, so scripts get `base/hub` in --out instead, which links to the fetched files only.
A participant's own copy is linked in the same way. Scripts thus see exactly what the digest covers.
"""

import hashlib
import shutil
from collections.abc import Mapping
from pathlib import Path

from fedoperator.api.status import FetchedModel
from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedoperator.runtime.run_directory import RunDir
from fedtrain import contract
from fedtrain.files import hub_download

_FIELD = "spec.model.base"


def fetch_and_link(
    training: Training, folder: RunDir, claims: Mapping[str, Path], *, quiet: bool = False
) -> FetchedModel:
    """Fetch the base model unless it is cached, and link it into --out. A started training stays on
    the commit in its status. Raises UsageError if the fetch fails, or if the digest differs from
    that of the spec, the status or a participant's own copy."""
    base, recorded = training.spec.model.base, training.status.base
    assert base is not None
    assert base.hub is not None
    snapshot = _download(base.hub, recorded.commit if recorded else base.revision, quiet=quiet)
    digest = _link_files(snapshot, folder.base())
    try:
        hub_download.check_digest(base.hub, snapshot.name, digest, base.digest)
    except hub_download.FetchError as error:
        raise UsageError(str(error)) from error
    if recorded is not None and recorded.digest != digest:
        raise UsageError(
            f"{_FIELD}.hub: the files in {snapshot} have changed since the training started; "
            f"remove {snapshot.parents[1]} to fetch them again"
        )
    for index, participant in enumerate(training.spec.participants):
        if participant.base is None:
            continue
        copy = claims[participant.base.claim_name] / (participant.base.path or "")
        if _link_files(copy, folder.base(participant.name)) != digest:
            raise UsageError(
                f"spec.participants[{index}].base: {copy} does not have the files of commit "
                f"{snapshot.name} of {base.hub}; copy them there, or remove base"
            )
    return FetchedModel(hub=base.hub, commit=snapshot.name, digest=digest)


def _download(name: str, revision: str | None, *, quiet: bool) -> Path:
    """Return the model's snapshot in the cache. Raises UsageError."""
    try:
        from huggingface_hub import constants
        from huggingface_hub.utils.tqdm import disable_progress_bars
    except ImportError as error:
        remedy = "pip install huggingface_hub"
        raise UsageError(f"{_FIELD}.hub: needs the package huggingface_hub; {remedy}") from error
    if quiet:
        disable_progress_bars()
    try:
        return hub_download.download(name, revision)
    except OSError as error:
        remedy = "set HF_HUB_CACHE to another folder"
        raise UsageError(f"{_FIELD}.hub: {name} cannot be cached ({error}); {remedy}") from error
    except hub_download.FetchError as error:
        login = "run `hf auth login` or set HF_TOKEN"
        remedies = {
            hub_download.GATED: f"; ask for access at {constants.ENDPOINT}/{name}, then {login}",
            hub_download.NOT_FOUND: f"; check the name, or if it is private, {login}",
            hub_download.FAILED: (
                f"; it is not in the cache, and the hub is {constants.ENDPOINT}; check the name, "
                "your network, HF_ENDPOINT, HF_TOKEN and HF_HUB_OFFLINE, or use a local copy "
                "with claimName and --claim"
            ),
        }
        raise UsageError(f"{error}{remedies.get(error.reason, '')}") from error


def _link_files(source: Path, target: Path) -> str:
    """Make `target` a folder of links to the model's files in `source`, and return their digest."""
    hashes = {}
    try:
        if target.exists():
            shutil.rmtree(target)
        for name in hub_download.link_files(source, target):
            with (target / name).open("rb") as file:
                hashes[name] = hashlib.file_digest(file, "sha256").hexdigest()
    except OSError as error:
        raise UsageError(f"{_FIELD}: cannot link {source} to {target}: {error}") from error
    return contract.base_digest(hashes)
