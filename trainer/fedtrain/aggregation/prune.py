"""Deletes old updates, old global models and leftovers of dead pods after each aggregation.

Pruning never fails an aggregation, whatever a participant left in its folder. If a file cannot be
removed, the aggregator logs one line for each participant, and the next aggregation tries again.
"""

import contextlib
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from fedtrain.aggregation import removal
from fedtrain.aggregation.log import say
from fedtrain.contract import (
    EVALUATION_LABEL,
    GATHERED_LABEL,
    LINEAGE_FOLDER,
    MANIFEST_FILE,
    TEMPORARY_PREFIX,
    AggregateTask,
)
from fedtrain.files import publication

PATIENCE = 30.0
"""Seconds for pruning one participant's folder, so that a million files cannot delay a round."""

_LABELLED = re.compile(re.escape(TEMPORARY_PREFIX) + r"(\d+)-")
_EVALUATING = TEMPORARY_PREFIX + EVALUATION_LABEL


def after(task: AggregateTask, root: Path) -> None:
    """Remove the updates and global models of old rounds.

    `task.keep_updates` and `task.keep_globals` say for how many rounds updates and global models
    stay.

    The new global model, the model before it and the models in `keep` always stay. Evaluations of a
    round run in parallel with the next round, so their folders stay for one round longer than
    updates.
    """
    with _pruning("global") as pruning, removal.opened(root / "global") as folder:
        _globals(task, root, folder, pruning)
    with _pruning("updates") as pruning, removal.opened(root / "updates") as updates:
        for participant in removal.names(updates, float("inf")):
            with (
                _pruning(f"updates/{participant}") as own,
                removal.opened(participant, updates) as folder,
            ):
                _updates(task, folder, own)


def leftovers_before(folder: Path, *, itself: bool = False) -> None:
    """Remove unfinished folders that earlier aggregations of the same round have left.

    If an earlier aggregation is still running, the loss of its folder keeps it from publishing a
    result that nobody needs. itself: whether to remove the unfinished folders of the aggregation
    that published `folder`, too.
    """
    place = f"global/{folder.parent.name}"
    with _pruning(place) as pruning, removal.opened(folder.parent) as parent:
        for entry in removal.names(parent, pruning.until):
            label = _LABELLED.match(entry)
            if label is not None and int(label[1]) < int(folder.name) + itself:
                pruning.remove(entry, parent, entry)


def unfinished_in(folder: Path, label: str) -> None:
    """Remove the temporary folders with the prefix `label`, which killed processes have left."""
    with _pruning(folder.name) as pruning, removal.opened(folder) as parent:
        for entry in removal.names(parent, pruning.until):
            if entry.startswith(TEMPORARY_PREFIX + label):
                pruning.remove(entry, parent, entry)


@dataclass(slots=True)
class _Pruning:
    """Removes old files from one folder until a deadline (monotonic seconds); counts failures."""

    place: str
    until: float
    first: str = ""
    failures: int = 0

    @contextlib.contextmanager
    def noting(self, name: str) -> Iterator[None]:
        """Count an OSError in the `with` block as a failure, and do not raise it.

        A missing folder, or a file in its place, is no failure.
        """
        try:
            yield
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as error:
            self.failures += 1
            if not self.first:
                # Write file names in ASCII: a participant's file names may be invalid text, or
                # contain line breaks.
                self.first = f"{f'{self.place}/{name}'.rstrip('/')!a}: {error.strerror or error}"

    def remove(self, entry: str, folder: int, name: str) -> None:
        """Remove `entry` from the open folder; the log shows the path `name` if that fails."""
        with self.noting(name):
            removal.remove(entry, folder, self.until)

    def rounds(self, folder: int) -> Iterator[tuple[int, str]]:
        for name in removal.names(folder, self.until):
            if name.isdecimal():
                yield int(name), name


@contextlib.contextmanager
def _pruning(place: str) -> Iterator[_Pruning]:
    pruning = _Pruning(place, time.monotonic() + PATIENCE)
    with pruning.noting(""):
        yield pruning
    if pruning.failures:
        more = f" (and {pruning.failures - 1} more)" if pruning.failures > 1 else ""
        say(f"could not remove {pruning.first}{more}")


def _globals(task: AggregateTask, root: Path, folder: int, pruning: _Pruning) -> None:
    for number, name in pruning.rounds(folder):
        if number > task.round:
            continue
        if number == task.round:
            leftovers_before(root / task.output, itself=True)
            continue
        old = number <= task.round - task.keep_globals
        with pruning.noting(name), removal.opened(name, folder) as models:
            for entry in removal.names(models, pruning.until):
                base = f"global/{name}/{entry}" in (task.model.path, *task.keep)
                # No round needs the sealed sum of an earlier round.
                useless = entry.startswith((TEMPORARY_PREFIX, GATHERED_LABEL))
                if useless:
                    pruning.remove(entry, models, f"{name}/{entry}")
                elif old and not base:
                    with pruning.noting(f"{name}/{entry}"):
                        if task.roster is not None:
                            _keep_manifest(root / "global", name, entry)
                        pruning.remove(entry, models, f"{name}/{entry}")
            removal.removed(name, folder)  # removes the round's folder if it is empty


def _keep_manifest(models: Path, number: str, n: str) -> None:
    """Move an old model's manifest to `LINEAGE_FOLDER`; an OSError stops the model's deletion."""
    kept = models / LINEAGE_FOLDER / f"{number}-{n}.json"
    publication.make_folder(kept.parent)
    with contextlib.suppress(FileNotFoundError):  # an earlier pruning may have moved the manifest
        (models / number / n / MANIFEST_FILE).replace(kept)


def _updates(task: AggregateTask, folder: int, pruning: _Pruning) -> None:
    last = task.round - task.keep_updates
    # The previous model's round is not always `task.round - 1`, because rounds can be abandoned.
    previous = int(Path(task.model.path).parent.name)
    for number, name in pruning.rounds(folder):
        if number < min(last, previous):
            pruning.remove(name, folder, name)
        elif number <= last or number < task.round:
            with pruning.noting(name), removal.opened(name, folder) as attempts:
                for entry in removal.names(attempts, pruning.until):
                    if entry.startswith(TEMPORARY_PREFIX):
                        # The previous round's evaluation may still be running, in parallel with
                        # this round.
                        stays = number >= previous and entry.startswith(_EVALUATING)
                    else:
                        stays = number > last or entry.startswith("evaluation-")
                    if not stays:
                        pruning.remove(entry, attempts, f"{name}/{entry}")
