"""Lets only one initial model of each training leave the site.

A script makes it with the data at hand and without noise, so two of them could show who was added
in between. The audit log has the digest of its manifest from before the first byte left, and a
later attempt gets the same files under its own number.
"""

import os
import re
from pathlib import Path

from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.protocol.offers import Offer
from fedoperator.resources.task_result import SITE_DISK_FAILED
from fedoperator.rounds.observed import Problem
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.outgoing_files import RECEIPT_LIMIT
from fedoperator.sites.records import nofollow, storage
from fedoperator.sites.records.audit import log, uploads
from fedtrain.common.atomic import replace_file
from fedtrain.contract import MANIFEST_FILE, Role

ALREADY_SENT = Problem(
    reason="InitialModelSent",
    message="the site has sent an initial model for this training, and sends no other; if this "
    "lasts, list a participant at another site first, or start a new training",
)
_ATTEMPT = re.compile(r'("n":\s*)\d+')


def reuse_sent(folder: RunDir, offer: Offer) -> Problem | None:
    """Make the model that has left the output of a task that is about to start, which then skips
    its script. Returns why the task must not start."""
    try:
        if not (sent := _list_sent(folder, offer)):
            return None
        output = storage.output_folder(folder, offer)
        for model in nofollow.list_folder(folder.exchange, output.parent):
            if _is_among(manifest := _read_manifest(folder, model), sent):
                _move_model(folder, model, output, _renumber(manifest, offer.task.attempt))
                return None
    except OSError as error:
        return Problem(reason=SITE_DISK_FAILED, message=f"the initial model: {error}")
    # A recipe gets no data, and makes the same model again from the training's seed.
    return None if RecipeCommand.parse(offer.trainer) else ALREADY_SENT


def check_output(folder: RunDir, offer: Offer, receipt: str) -> Problem | None:
    """Why an output must not leave, if it is a second initial model. Raises OSError."""
    sent = _list_sent(folder, offer)
    return ALREADY_SENT if sent and not _is_among(receipt, sent) else None


def _list_sent(folder: RunDir, offer: Offer) -> list[log.Entry]:
    if offer.task.role is not Role.INIT:
        return []
    return [
        entry
        for entry in log.read_entries(folder.root)
        if (entry.get("event"), entry.get("uid")) == (uploads.EVENT, offer.task.uid)
        and uploads.classify(entry) is uploads.Kind.INITIAL_MODEL
    ]


def _is_among(manifest: str, sent: list[log.Entry]) -> bool:
    return any(
        log.hash_line(_renumber(manifest, uploads.read_count(entry, "attempt")).encode())
        == entry.get("receipt")
        for entry in sent
    )


def _renumber(manifest: str, attempt: int) -> str:
    return _ATTEMPT.sub(rf"\g<1>{attempt}", manifest, count=1)


def _read_manifest(folder: RunDir, model: Path) -> str:
    """The text of a manifest, or "" for a folder that is not a whole model."""
    try:
        return nofollow.read_text(folder.exchange, model / MANIFEST_FILE, RECEIPT_LIMIT)
    except FileNotFoundError, nofollow.NotRegular, ValueError:
        return ""


def _move_model(folder: RunDir, model: Path, output: Path, manifest: str) -> None:
    """After a kill between any two steps, `reuse_sent` still finds the model."""
    if model != output:
        nofollow.remove(folder.exchange, output)
        with nofollow.open_folder(folder.exchange, output.parent) as parent:
            os.rename(model.name, output.name, src_dir_fd=parent, dst_dir_fd=parent)
    staged = folder.exchange / storage.STAGING / MANIFEST_FILE
    nofollow.make_folder(folder.exchange, staged.parent)
    replace_file(staged, manifest, durable=True)
    nofollow.move(staged, folder.exchange, output / MANIFEST_FILE)
