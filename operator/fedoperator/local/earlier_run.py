"""Finds the --out folder of the training that `spec.model.from` names, for `fedtrain run`."""

import os
from pathlib import Path

from fedoperator.api.round import FederatedRound, round_name
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.errors import UnusableFileError, UsageError
from fedoperator.rounds.model import continuation
from fedoperator.rounds.model.continuation import FIELD
from fedoperator.runtime.run_directory import RunDir


def pin(training: Training, out: RunDir) -> Training:
    """Record the earlier training's model in the status, unless that is done or there is
    none. Raises UsageError if the training cannot continue from it."""
    wanted = training.spec.model.earlier_name
    if wanted is None or not continuation.is_unpinned(training):
        return training
    folder, earlier = _read_folder(wanted) if "/" in wanted else _find_beside(out, wanted)
    record = read_round(folder, earlier, training.spec.model.earlier_round)
    if (problem := continuation.find_problem(training.spec, earlier, record)) is not None:
        raise UsageError(problem.message)
    training = continuation.pin(training, earlier, str(folder.root), record)
    assert training.status.earlier is not None
    if not os.path.exists(file := folder.exchange / training.status.earlier.model.path):
        model = training.spec.model.earlier_title
        raise UsageError(f"{FIELD}: {model} of {earlier.name} is gone; restore {file}")
    return training


def check(spec: TrainingSpec) -> None:
    """Raises UsageError if `pin` will refuse the --out folder that the spec names by its path, even
    after that training has finished."""
    wanted = spec.model.earlier_name
    if wanted is None or "/" not in wanted:
        return
    folder, earlier = _read_folder(wanted)
    record = read_round(folder, earlier, spec.model.earlier_round)
    problem = continuation.find_problem(spec, earlier, record)
    if problem is not None and problem.reason != continuation.UNFINISHED:
        raise UsageError(problem.message)


def read_round(folder: RunDir, training: Training, number: int | None) -> FederatedRound | None:
    return None if number is None else folder.read_round(round_name(training.name, number))


def _read_folder(path: str) -> tuple[RunDir, Training]:
    folder = RunDir(Path(os.path.realpath(os.path.expanduser(path))))
    try:
        earlier = folder.read_training()
    except UnusableFileError as error:
        raise UsageError(f"{FIELD}: {error.cause}") from error
    if earlier is None:
        remedy = "name the --out folder of the earlier training"
        raise UsageError(f"{FIELD}: {folder.root} contains no training; {remedy}")
    return folder, earlier


def _find_beside(out: RunDir, name: str) -> tuple[RunDir, Training]:
    """The folder next to `out` that contains a training of this name, or else has this name.

    An attempt that has not succeeded counts only if no other has.
    """
    parent, runs, unreadable = out.root.parent, {}, []
    for file in sorted(parent.glob("*/training.yaml")):
        folder = RunDir(file.parent.resolve())
        try:
            training = folder.read_training()
        except UsageError:  # it may be another program's file, such as a manifest
            unreadable.append(file.parent.name)
            continue
        if training is not None and folder != out:
            runs[folder] = training
    named = [folder for folder, training in runs.items() if training.name == name]
    succeeded = [one for one in named if runs[one].without_output().status.phase == "Succeeded"]
    found = succeeded or named
    own = RunDir((parent / name).resolve())
    if own in runs and (own in found or not found):
        return own, runs[own]
    if len(found) == 1:
        return found[0], runs[found[0]]
    if found:
        paths = [os.path.join(".", os.path.relpath(folder.root)) for folder in found]
        raise UsageError(
            f"{FIELD}: several folders contain a training {name} ({', '.join(paths)}); choose one "
            f"by its path, as in `from: {paths[0]}`"
        )
    skipped = f" ({', '.join(unreadable[:5])} could not be read)" if unreadable else ""
    raise UsageError(
        f"{FIELD}: no folder in {parent} contains a training {name}{skipped}; correct the name, or "
        f"give the path of its --out folder, as in `from: ../runs/{name}`"
    )
