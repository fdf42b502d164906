"""Deletes what trainings have left at the site by the clock, because a coordinator that has
finished may never respond again. Results, the audit log, ledgers and consents are never deleted."""

import os
import time
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from fedoperator.protocol.offers import Offer
from fedoperator.rounds.jobs import kept_failures
from fedoperator.rounds.observed import WorkloadState, WorkloadStatus
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models import base_models, unfinished_downloads
from fedoperator.sites.agent.runner.base import Runner
from fedoperator.sites.records import nofollow, storage
from fedoperator.sites.records.results.history import History
from fedtrain.contract import Role

UNSENT_RETENTION = 30 * 24 * 3600.0
"""Seconds for which an output waits for a coordinator that has not confirmed it."""


def sweep(folder: RunDir, runner: Runner, offers: Collection[Offer]) -> None:
    """Delete the models, logs, checkpoints and partial downloads of trainings that have had no work
    for a day. `offers` are the unfinished ones that the gateway listed last."""
    workloads = runner.statuses()
    running = {name[:8] for name, workload in workloads.items() if not workload.finished}
    initialized = {name[:8] for name, one in workloads.items() if one.key.role is Role.INIT}
    active, unsent = set(running), set()
    for training in nofollow.list_folder(folder.exchange, folder.exchange):
        if training.name == storage.STAGING:
            continue
        uid = training.name[-8:]
        if uid in running:  # a task may outlast its gateway by days
            os.utime(training, follow_symlinks=False)
            continue
        idle = time.time() - training.lstat().st_mtime
        if idle <= storage.UNUSED_RETENTION:
            active.add(uid)
        elif idle <= UNSENT_RETENTION:
            storage.remove_logs_and_checkpoints(folder, training)
            # The coordinator may come back for an output or an initial model, but for no other.
            if uid in initialized or _has_outputs(folder, training):
                unsent.add(uid)
            if uid not in initialized:
                for path in nofollow.list_folder(folder.exchange, training / "global"):
                    nofollow.remove(folder.exchange, path)
        else:
            storage.remove_training(folder, training)
    for name, workload in list(workloads.items()):
        # Its record may quote an error, and on a cluster its pods hold the logs.
        is_awaited = name[:8] in unsent and workload.state is WorkloadState.SUCCEEDED
        ended_at = workload.ended_at or workload.created_at
        is_old = time.time() - ended_at.timestamp() > storage.UNUSED_RETENTION
        if name[:8] not in active and is_old and not is_awaited:
            runner.stop(workload)
    storage.remove_downloads(folder, offers, unfinished_downloads.list_resumable(folder))
    base_models.remove_abandoned(folder, offers)


def sweep_at_exit(folder: RunDir, log: Callable[[str], None]) -> None:
    """Clean up once no training is under way, because no agent will be there to `sweep` in a day.

    The logs stay for the next agent's sweep, because the owner of a batch job has not read them
    yet. A training that has not succeeded also keeps its checkpoints, so that it can resume.
    """
    entries = History(folder.root).entries
    succeeded = {uid[:8] for uid, entry in entries.items() if entry.phase == "Succeeded"}
    for training in nofollow.list_folder(folder.exchange, folder.exchange):
        if training.name[-8:] in succeeded:
            storage.remove_checkpoints(folder, training)
        storage.remove_token_caches(folder, training)
    if any(folder.logs.glob("*")):
        log(f"the scripts' logs stay in {folder.logs}, and may quote your data")


def select_last_failures(workloads: Mapping[str, WorkloadStatus]) -> set[str]:
    """The offer id of each participant's last failed task. It keeps its log until `sweep`, even if
    the coordinator withdraws the offer, as it does when a training with resident pods ends."""
    failed = [name for name, workload in workloads.items() if kept_failures.has_log(workload)]
    failed.sort(key=lambda name: workloads[name].created_at)
    last = {(name.partition(".")[0], workloads[name].key.resident): name for name in failed}
    return set(last.values())


def _has_outputs(folder: RunDir, training: Path) -> bool:
    participants = nofollow.list_folder(folder.exchange, training / "updates")
    rounds = (path for one in participants for path in nofollow.list_folder(folder.exchange, one))
    return any(nofollow.list_folder(folder.exchange, path) for path in rounds)
