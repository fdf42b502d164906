"""Deletes old updates, global models, patches and leftovers of dead pods after each aggregation.

Pruning never fails an aggregation, whatever a participant left in its folder. If a file cannot be
removed, the aggregator logs one line for each participant, and the next aggregation tries again.
"""

import contextlib
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from fedtrain.aggregation.storage import safe_remove
from fedtrain.common.job_log import log
from fedtrain.contract import (
    EVALUATION_LABEL,
    GATHERED_LABEL,
    LINEAGE_FOLDER,
    MANIFEST_FILE,
    PATCH_DESCRIPTOR,
    PATCHES_FOLDER,
    TEMPORARY_PREFIX,
    AggregateTask,
    list_patches,
    split_digest,
)
from fedtrain.files import publication
from fedtrain.files.manifest import Manifest

TIMEOUT = 30.0
"""Seconds for pruning one participant's folder, so that a million files cannot delay a round."""

_NUMBERED_TEMPORARY = re.compile(re.escape(TEMPORARY_PREFIX) + r"(\d+)-")
_PATCH = re.compile(rf"(?:{re.escape(TEMPORARY_PREFIX)})?([0-9]+)-([0-9]+)(-[0-9a-f]+)?")
_EVALUATING = TEMPORARY_PREFIX + EVALUATION_LABEL


def remove_old_rounds(task: AggregateTask, root: Path) -> None:
    """Remove updates and models older than `task.keep_updates` and `task.keep_globals` rounds.

    The new model, its predecessor and the models in `task.keep` always stay. Evaluations run in
    parallel with the next round, so their folders stay one round longer than updates.
    """
    with _pruning("global") as pruner, safe_remove.open_folder(root / "global") as folder:
        _prune_models(task, root, folder, pruner)
    with _pruning("updates") as pruner, safe_remove.open_folder(root / "updates") as updates:
        for participant in safe_remove.list_names(updates, float("inf")):
            with (
                _pruning(f"updates/{participant}") as own,
                safe_remove.open_folder(participant, updates) as folder,
            ):
                _prune_updates(task, folder, own)


def remove_old_patches(task: AggregateTask, root: Path, model: Manifest) -> None:
    """Keep only the latest patches that lead to `model` and together are smaller than it.

    A site that needs more of them is better off with the whole model. Patches of later aggregations
    are left alone, in case this process has been superseded.
    """
    with (
        _pruning(PATCHES_FOLDER) as pruner,
        safe_remove.open_folder(root / PATCHES_FOLDER) as folder,
    ):
        kept, size = set(), 0
        for patch in reversed(list_patches(root, task.output, split_digest(model.digest)[0])):
            size += patch.size
            if size < model.size:
                kept.add(Path(patch.folder).name)
        for name in safe_remove.list_names(folder, pruner.deadline):
            match = _PATCH.fullmatch(name)
            if name in kept or not match or (int(match[1]), int(match[2])) > (model.round, model.n):
                continue
            # The descriptor goes first, so that nobody is offered half a patch.
            with pruner.count_errors(name), safe_remove.open_folder(name, folder) as files:
                safe_remove.try_remove(PATCH_DESCRIPTOR, files)
            pruner.remove(name, folder, name)


def remove_leftovers(folder: Path, *, inclusive: bool = False) -> None:
    """Remove the unfinished folders of this round's earlier aggregations.

    If one is still running, that keeps it from publishing a result that nobody needs. With
    `inclusive`, the leftovers of the aggregation that published `folder` go too.
    """
    place = f"global/{folder.parent.name}"
    with _pruning(place) as pruner, safe_remove.open_folder(folder.parent) as parent:
        for entry in safe_remove.list_names(parent, pruner.deadline):
            label = _NUMBERED_TEMPORARY.match(entry)
            if label is not None and int(label[1]) < int(folder.name) + inclusive:
                pruner.remove(entry, parent, entry)


def remove_unfinished(folder: Path, label: str) -> None:
    """Remove the temporary folders with the prefix `label`, which killed processes have left."""
    with _pruning(folder.name) as pruner, safe_remove.open_folder(folder) as parent:
        for entry in safe_remove.list_names(parent, pruner.deadline):
            if entry.startswith(TEMPORARY_PREFIX + label):
                pruner.remove(entry, parent, entry)


@dataclass(slots=True)
class _Pruner:
    """Removes old files from one folder until a deadline (monotonic seconds); counts failures."""

    place: str
    deadline: float
    first_error: str = ""
    failures: int = 0

    @contextlib.contextmanager
    def count_errors(self, name: str) -> Iterator[None]:
        """Count an OSError in the block instead of raising it, and ignore a missing folder."""
        try:
            yield
        except FileNotFoundError, NotADirectoryError:
            return
        except OSError as error:
            self.failures += 1
            if not self.first_error:
                # A participant's file names may be invalid text or contain line breaks.
                self.first_error = (
                    f"{f'{self.place}/{name}'.rstrip('/')!a}: {error.strerror or error}"
                )

    def remove(self, entry: str, folder: int, name: str) -> None:
        """Remove `entry` from the open folder; the log shows the path `name` if that fails."""
        with self.count_errors(name):
            safe_remove.remove(entry, folder, self.deadline)

    def list_rounds(self, folder: int) -> Iterator[tuple[int, str]]:
        for name in safe_remove.list_names(folder, self.deadline):
            if name.isdecimal():
                yield int(name), name


@contextlib.contextmanager
def _pruning(place: str) -> Iterator[_Pruner]:
    pruner = _Pruner(place, time.monotonic() + TIMEOUT)
    with pruner.count_errors(""):
        yield pruner
    if pruner.failures:
        more = f" (and {pruner.failures - 1} more)" if pruner.failures > 1 else ""
        log(f"could not remove {pruner.first_error}{more}")


def _prune_models(task: AggregateTask, root: Path, folder: int, pruner: _Pruner) -> None:
    for number, name in pruner.list_rounds(folder):
        if number > task.round:
            continue
        if number == task.round:
            remove_leftovers(root / task.output, inclusive=True)
            continue
        old = number <= task.round - task.keep_globals
        with pruner.count_errors(name), safe_remove.open_folder(name, folder) as models:
            for entry in safe_remove.list_names(models, pruner.deadline):
                base = f"global/{name}/{entry}" in (task.model.path, *task.keep)
                # No round needs the sealed sum of an earlier round.
                useless = entry.startswith((TEMPORARY_PREFIX, GATHERED_LABEL))
                if useless:
                    pruner.remove(entry, models, f"{name}/{entry}")
                elif old and not base:
                    with pruner.count_errors(f"{name}/{entry}"):
                        if task.roster is not None:
                            _archive_manifest(root / "global", name, entry)
                        pruner.remove(entry, models, f"{name}/{entry}")
            safe_remove.try_remove(name, folder)  # removes the round's folder if it is empty


def _archive_manifest(models: Path, number: str, n: str) -> None:
    """Move an old model's manifest to `LINEAGE_FOLDER`; an OSError stops the model's deletion."""
    kept = models / LINEAGE_FOLDER / f"{number}-{n}.json"
    publication.make_folder(kept.parent)
    with contextlib.suppress(FileNotFoundError):  # an earlier pruning may have moved the manifest
        (models / number / n / MANIFEST_FILE).replace(kept)


def _prune_updates(task: AggregateTask, folder: int, pruner: _Pruner) -> None:
    last = task.round - task.keep_updates
    # The previous model's round is not always `task.round - 1`, because rounds can be abandoned.
    previous = int(Path(task.model.path).parent.name)
    for number, name in pruner.list_rounds(folder):
        if number < min(last, previous):
            pruner.remove(name, folder, name)
        elif number <= last or number < task.round:
            with pruner.count_errors(name), safe_remove.open_folder(name, folder) as attempts:
                for entry in safe_remove.list_names(attempts, pruner.deadline):
                    if entry.startswith(TEMPORARY_PREFIX):
                        # The previous round's evaluation may still be running.
                        stays = number >= previous and entry.startswith(_EVALUATING)
                    else:
                        stays = number > last or entry.startswith("evaluation-")
                    if not stays:
                        pruner.remove(entry, attempts, f"{name}/{entry}")
