"""The layout and cleanup of a site's files, in the folder of `fedtrain site run --out`.

`exchange/<training>-<uid8>/` holds a training's models and outputs, as on the coordinator's
exchange volume, and `sent/<offer id>` the state of an upload. Scripts can write to parts of
`exchange`, so all access to it goes through `nofollow`.
"""

import json
import os
import time
from collections.abc import Collection, Iterator
from pathlib import Path

from fedoperator.resources.site_protocol import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import nofollow
from fedtrain import contract
from fedtrain.contract import Role

UNUSED_RETENTION = 24 * 3600.0
"""Seconds without a task after which the agent deletes the files of a training."""

DAMAGED_MODEL_REASONS = frozenset(
    {"BaseUnreadable", "BaseDigestMismatch", "SetUnreadable", "SetInvalid"}
)
"""Failure reasons that mean that the site's copy of a model or update set is damaged."""

_STAGING = ".downloads"
_MANIFEST_LIMIT = 2**25


def prepare(folder: RunDir) -> None:
    """Make the folder `sent`, in which `upload_state_file` puts its files."""
    (folder.root / "sent").mkdir(exist_ok=True)


def training_folder(folder: RunDir, offer: Offer) -> Path:
    return folder.exchange / contract.training_folder(offer.task.training, offer.task.uid)


def output_folder(folder: RunDir, offer: Offer) -> Path:
    """The folder in which the processes publish the output of the task."""
    return training_folder(folder, offer) / offer.task.output


def upload_state_file(folder: RunDir, offer: Offer) -> Path:
    """The file that lists the chunks of the output that the gateway has confirmed."""
    return folder.root / "sent" / offer.id


def model_folder(folder: RunDir, offer: Offer) -> Path | None:
    """The folder of the global model or update set that the task reads, if it reads one."""
    return None if offer.input_path is None else training_folder(folder, offer) / offer.input_path


def model_name(offer: Offer) -> str:
    """A name for the task's global model, shared by all tasks that read the same one."""
    task = offer.task
    return f"{contract.training_folder(task.training, task.uid)}/{offer.input_path or ''}"


def staging_folder(folder: RunDir, offer: Offer) -> Path:
    """The folder into which the agent downloads the task's model; no pod mounts it."""
    return folder.exchange / _STAGING / model_name(offer).replace("/", ".")


def has_model(folder: RunDir, offer: Offer) -> bool:
    """Whether the global model that the task needs is at the site, or the task needs none."""
    path = model_folder(folder, offer)
    if path is None or offer.task.model is None:
        return True
    if offer.task.role is Role.OPEN:
        return bool(nofollow.list_folder(folder.exchange, path))
    try:
        text = nofollow.read_text(folder.exchange, path / contract.MANIFEST_FILE, _MANIFEST_LIMIT)
        wanted, _ = contract.split_digest(offer.task.model.digest)
        found, _ = contract.split_digest(str(json.loads(text)["digest"]))
    except (OSError, ValueError, KeyError, TypeError, RecursionError):
        return False
    # Only the first part counts: the second covers the strategy's state, which few sites get.
    return found == wanted


def remove_model(folder: RunDir, offer: Offer) -> None:
    """Delete the global model that the task needs, if it needs one."""
    path = model_folder(folder, offer)
    if path is not None:
        nofollow.remove(folder.exchange, path)


def remove_key_holder_output(folder: RunDir, offer: Offer) -> None:
    """Delete what a key holder published for an earlier task of the same name. It would otherwise
    report that again, although a restored coordinator is asking about another set."""
    if offer.task.role is Role.OPEN:
        nofollow.remove(folder.exchange, output_folder(folder, offer))


def make_folders(folder: RunDir, offer: Offer) -> None:
    """Make the folders in which the task's processes expect models and publish updates."""
    root = training_folder(folder, offer)
    for path in (root / "global" / "0", root / "updates" / offer.task.participant):
        nofollow.make_folder(folder.exchange, path)


def remove_unneeded(folder: RunDir, offers: Collection[Offer]) -> None:
    """Delete the models and outputs of all rounds in which the site has no task.

    A training's latest global model stays, because the next task may need it. After a day without a
    task, all its files go, except what its participants have saved for later.
    """
    names = {offer.id for offer in offers}
    for path in (folder.root / "sent").iterdir():
        if path.name.removeprefix(".").removesuffix(".tmp") not in names:
            path.unlink()
    needed = {path.parent for offer in offers for path in _needed_paths(folder, offer)}
    used = {training_folder(folder, offer) for offer in offers}
    exchange = folder.exchange
    staged = {staging_folder(folder, offer).name for offer in offers}
    for path in nofollow.list_folder(exchange, exchange / _STAGING):
        if path.name.removeprefix(contract.TEMPORARY_PREFIX) not in staged:
            nofollow.remove(exchange, path)
    for training in set(exchange.iterdir()) - {exchange / _STAGING}:
        if training in used:
            os.utime(training, follow_symlinks=False)
        elif time.time() - training.lstat().st_mtime > UNUSED_RETENTION:
            _remove_training(folder, training)
        models = sorted(nofollow.list_folder(exchange, training / "global"), key=_round_number)
        participants = nofollow.list_folder(exchange, training / "updates")
        outputs = [path for one in participants for path in nofollow.list_folder(exchange, one)]
        for round_folder in (*models[:-1], *outputs):
            if round_folder not in needed:
                nofollow.remove(exchange, round_folder)


def _round_number(path: Path) -> int:
    return int(path.name) if path.name.isdecimal() else -1


def _remove_training(folder: RunDir, training: Path) -> None:
    """Delete a training's logs, models, outputs and mid-round checkpoints.

    What participants have saved in `scratch` stays: states, local layers and models, and their own
    files. The name of the folder `training` ends in the first 8 characters of the uid, and the
    names of its logs start with them.
    """
    for log in folder.logs.glob(f"{training.name[-8:]}*"):
        log.unlink()
    scratch = folder.root / "scratch"
    for participant_dir in nofollow.list_folder(scratch, scratch):
        for participant in nofollow.list_folder(scratch, participant_dir / training.name):
            nofollow.remove(scratch, participant / "midround")
    nofollow.remove(folder.exchange, training)


def _needed_paths(folder: RunDir, offer: Offer) -> Iterator[Path]:
    yield output_folder(folder, offer)
    if (model := model_folder(folder, offer)) is not None:
        yield model
