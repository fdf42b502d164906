"""Shows the owner how far a running task is, and sends the coordinator what it may see of that."""

import time

from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import WorkloadState
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import nofollow, storage
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import TaskState
from fedoperator.sites.consent_check import Consent
from fedtrain.contract import PROGRESS_LIMIT, ProgressRecord, restrict_progress, task_id

SEND_INTERVAL = 5.0
"""Seconds between two records of a task. The first waits as long, so short rounds send none."""


def read_record(folder: RunDir, offer: Offer, *, for_owner: bool) -> ProgressRecord | None:
    """The record that the task's launcher last wrote, if it has."""
    path = storage.progress_path(folder, offer, for_owner=for_owner)
    try:
        record = ProgressRecord.from_json(nofollow.read_text(folder.root, path, PROGRESS_LIMIT))
    except (OSError, ValueError):  # an older image writes none, and a script may spoil it
        return None
    return record if record.task == task_id(offer.task) else None


def choose_shared(
    record: ProgressRecord | None, offer: Offer, consent: Consent
) -> ProgressRecord | None:
    """What may leave the site. The launcher has applied the gate, but a script can write its file.

    With a budget, nothing is sent at all, because the task's state already says that it runs.
    """
    allow = consent.spec.allow
    if record is None or allow is None or allow.budget is not None or offer.task.budget is not None:
        return None
    return restrict_progress(record, offer.task, allows_loss=consent.spec.allows_live_loss)


def send_progress(agent: Agent, state: TaskState, consent: Consent | None) -> None:
    """Send a running task's record if it is time to. A record that gets lost is not sent again."""
    offer, workload = state.offer, state.workload
    if offer is None or consent is None or state.violations or state.unmet:
        return
    is_running = workload is not None and workload.state is WorkloadState.READY
    name, known = f"progress {offer.id}", agent.records[offer.id]
    if not (is_running and agent.takes_progress and agent.requests.can_start(name)):
        return
    now = time.monotonic()
    if known.progress_at is None or now - known.progress_at >= SEND_INTERVAL:
        is_first, known.progress_at = known.progress_at is None, now
        shared = choose_shared(read_record(agent.folder, offer, for_owner=False), offer, consent)
        if shared is not None and not is_first:
            body = shared.to_json().encode()
            future = agent.client.start_write("offers", offer.id, "progress", body=body)
            # The agent's other requests report a gateway that is away, or a withdrawn task.
            agent.requests.add(name, future, lambda _: None, lambda _: None)
