"""Follows a global model back to the initial model, through the manifests of all rounds.

A manifest names the previous model twice: by the digest of its manifest (`previous`), and by the
digest of its tensors (`base`). Anybody can rewrite manifests so that the first link holds, but the
second is part of what the round's participants have signed. A model is therefore vouched for by the
updates of the next round, and the last model by nobody. The signatures prove who sent an update for
which model, not that the aggregator combined these updates correctly.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import LINEAGE_FOLDER, MANIFEST_FILE
from fedtrain.files.digest import digest_bytes
from fedtrain.files.manifest import Manifest
from fedtrain.files.tensorfile import read_text
from fedtrain.identity.roster import Roster
from fedtrain.identity.statements import Statement

_MANIFEST = re.compile(rf"([0-9]+)/[0-9]+/{MANIFEST_FILE}|{LINEAGE_FOLDER}/([0-9]+)-[0-9]+\.json")


class LineageError(ValueError):
    """A manifest that led to a model is missing, changed or unsigned; the error names the file."""


@dataclass(frozen=True, slots=True)
class LineageStep:
    """The manifest of one round in a model's lineage, and the path of the manifest's file."""

    file: Path
    manifest: Manifest


def trace_lineage(folder: Path, roster: Roster) -> Iterator[LineageStep]:
    """Yield the manifest of the model in `folder`, then those of all earlier models, all checked.

    Round numbers may have gaps, because an abandoned round leaves no model.

    folder: the model's folder, global/<round>/<n>. Raises LineageError if a manifest is missing,
    changed or not signed, and OSError if a file cannot be read.
    """
    models = folder.absolute().parent.parent
    files = _list_manifests(models)
    step = _read(folder / MANIFEST_FILE)
    while True:
        _check_signatures(step, roster)
        yield step
        if step.manifest.base is None:
            return
        previous = _find_previous(step, files, models)
        _check_link(previous, step)
        _check_not_replaced(previous, models)
        step = previous


def _read(file: Path) -> LineageStep:
    try:
        return LineageStep(file, Manifest.from_json(read_text(file)))
    except ValueError as error:
        raise LineageError(f"{file} was changed: {error}") from error


def _check_signatures(step: LineageStep, roster: Roster) -> None:
    manifest = step.manifest
    if manifest.base is None:
        if manifest.round != 0 or manifest.accepted:
            raise LineageError(
                f"{step.file} was changed: round {manifest.round} names no previous model"
            )
        return
    if manifest.roster != roster.fingerprint:
        named = "no roster" if manifest.roster is None else f"the roster {manifest.roster}"
        raise LineageError(f"{step.file} names {named}, but --roster has {roster.fingerprint}")
    # The aggregator publishes a model without updates only after it has rejected a sealed sum.
    rejected = roster.holders and any(one.reason == "SumOutOfBound" for one in manifest.rejected)
    if not manifest.accepted and not rejected:
        raise LineageError(
            f"{step.file} was changed: round {manifest.round} lists no signed update"
        )
    for entry in manifest.accepted:
        key, text = (
            roster.get_key(entry.participant),
            Statement.from_accepted(manifest, entry).to_bytes(),
        )
        if key is None:
            raise LineageError(f"{step.file}: {entry.participant} is not in the roster")
        if roster.signs_tasks and entry.task is None:
            raise LineageError(f"{step.file}: {entry.participant} has not signed its task")
        if entry.signature is None or not key.has_signed(entry.signature, text):
            raise LineageError(f"{step.file}: {entry.participant} has not signed its update")


def _list_manifests(models: Path) -> dict[int, list[Path]]:
    """Round → its manifests in the folder global/, those beside a model first."""
    files: dict[int, list[Path]] = {}
    for pattern in (f"[0-9]*/[0-9]*/{MANIFEST_FILE}", f"{LINEAGE_FOLDER}/*.json"):
        for file in sorted(models.glob(pattern)):
            if match := _MANIFEST.fullmatch(file.relative_to(models).as_posix()):
                files.setdefault(int(match[1] or match[2]), []).append(file)
    return files


def _find_previous(
    step: LineageStep, files: Mapping[int, Sequence[Path]], models: Path
) -> LineageStep:
    """The manifest that `step` names as the previous one."""
    number = step.manifest.round
    rounds = sorted((earlier for earlier in files if earlier < number), reverse=True)
    for file in (file for earlier in rounds for file in files[earlier]):
        if digest_bytes(file.read_bytes()) == step.manifest.previous:
            return _read(file)
    if not rounds:
        raise LineageError(
            f"the manifests before round {number} are missing in {models}; verify the model on "
            "the exchange, which has the manifests of all rounds"
        )
    message = f"{files[rounds[0]][0]} was changed"
    if rounds[0] < number - 1:
        message += ", or the manifest after it is missing"
    raise LineageError(
        f"{message}: round {number} has a different digest for the previous manifest"
    )


def _check_link(previous: LineageStep, step: LineageStep) -> None:
    """Check that `previous` describes the model for which the updates of `step` were signed."""
    old, new = previous.manifest, step.manifest
    if old.digest != new.base:
        raise LineageError(
            f"{previous.file} describes the model {old.digest}, but the updates of round "
            f"{new.round} were signed for {new.base}"
        )
    if old.training != new.training or old.round >= new.round:
        raise LineageError(
            f"{previous.file} is not from an earlier round of the training {new.training}"
        )


def _check_not_replaced(step: LineageStep, models: Path) -> None:
    """Reject another model in the folder of `step`, whose own manifest was moved elsewhere."""
    file = models / str(step.manifest.round) / str(step.manifest.n) / MANIFEST_FILE
    if file != step.file and file_status.exists(file):
        raise LineageError(f"{file} was changed: the lineage leads to {step.file} instead")
