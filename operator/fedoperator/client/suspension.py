"""Suspends and resumes a training, on a cluster or in the folder of `fedtrain run`."""

from collections.abc import Iterator

from fedoperator.api.training import Training
from fedoperator.client.training_reader import ClusterSource, LocalSource, Source
from fedoperator.common.errors import UsageError
from fedoperator.rounds.status import conditions
from fedoperator.runtime import run_command, suspend_files
from fedoperator.runtime.gateway.gateway_process import KEYS_FILE
from fedtrain.common import file_status


def is_suspended(source: Source, training: Training) -> bool:
    """Whether the training is asked to be suspended, even if it has not stopped yet."""
    if not isinstance(source, LocalSource):
        return training.spec.suspend
    is_requested = suspend_files.read_request(source.folder)
    return is_requested or suspend_files.is_set_in_manifest(source.folder, training)


def set_suspended(source: Source, suspend: bool) -> list[str]:
    """Suspend or resume the training, and return lines that say what happens. Raises UsageError."""
    training = source.get_training()
    name, status = training.name, training.status
    if status.terminal:
        raise UsageError(f"{name} has already {status.phase.lower()} and cannot be restarted")
    is_unchanged = is_suspended(source, training) == suspend
    if isinstance(source, LocalSource):
        if not suspend and suspend_files.is_set_in_manifest(source.folder, training):
            rerun = "" if source.is_active else f" and {_describe_rerun(source)}"
            remedy = f"to resume it, set spec.suspend to false there{rerun}"
            raise UsageError(f"{name} is suspended by its file; {remedy}")
        if not is_unchanged:
            suspend_files.write_request(source.folder, suspend)
        if not source.is_active:
            return list(_describe_stopped_run(source, training, suspend))
    elif not is_unchanged:
        assert isinstance(source, ClusterSource)
        source.server.patch_training(name, {"spec": {"suspend": suspend}})
    if is_unchanged:
        return [f"{name} is {'suspended' if suspend else 'not suspended'} already"]
    if suspend:
        return list(_describe_suspension(source, training))
    return [describe_resumption(training)]


def describe_resumption(training: Training) -> str:
    """What happens when this suspended training is resumed."""
    name, status = training.name, training.status
    if conditions.is_halted(status):
        reason = conditions.get_blocking_reason(status)
        return f"{name} is no longer suspended, but waits until {reason} is fixed; see its status"
    return f"{name} is resuming at round {status.round} of {training.spec.rounds}"


def _describe_suspension(source: Source, training: Training) -> Iterator[str]:
    counts = training.status.participants
    stop = "participant stops" if counts.running == 1 else "participants stop"
    rest = f"{counts.running} running {stop}, " if counts.running else ""
    kept = f"{counts.reported} reported {'update is' if counts.reported == 1 else 'updates are'}"
    yield f"{training.name} is being suspended in round {training.status.round}: {rest}{kept} kept"
    if isinstance(source, LocalSource):
        if _has_listened(source):
            yield "leave `fedtrain run` running until it says that the sites have stopped"
    elif training.spec.has_sites:
        yield "a site that is away stops when it reconnects; see `fedtrain site list`"


def _describe_stopped_run(source: LocalSource, training: Training, suspend: bool) -> Iterator[str]:
    absent, rerun = f"no `fedtrain run` is running {source.location}", _describe_rerun(source)
    if not suspend:
        yield f"{absent}; to resume {training.name}, {rerun}"
        return
    yield f"{absent}; {training.name} stays suspended when you rerun it, until `fedtrain resume`"
    if _has_listened(source) and training.status.phase != "Suspended":
        yield f"its sites have not been told and may still be working; to stop them, {rerun}"


def _describe_rerun(source: LocalSource) -> str:
    return f"rerun {run_command.describe(source.folder, source.given)}"


def _has_listened(source: LocalSource) -> bool:
    return file_status.exists(source.folder.root / KEYS_FILE)
