"""Shows the owner how far a running task is, and sends the coordinator what it may see of that."""

import contextlib
import time
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime

from fedoperator.api.activity import MAX_TASKS, TaskActivity
from fedoperator.api.base import truncate_time
from fedoperator.api.consent_status import SiteActivity
from fedoperator.common import escape
from fedoperator.kube import errors
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import WorkloadState
from fedoperator.rounds.status import activity
from fedoperator.rounds.status.activity_text import format_progress
from fedoperator.sites.agent import standing
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.status_lines import format_title
from fedoperator.sites.agent.steps import TaskState
from fedoperator.sites.records import activity_file, nofollow, storage
from fedoperator.sites.records.consent.coverage import Consent, consent_name
from fedtrain.contract import PROGRESS_LIMIT, ProgressRecord, restrict_progress, task_id

SEND_INTERVAL = 5.0
"""Seconds between two records of a task. The first waits as long, so short rounds send none."""

SHOW_INTERVAL = activity.STATUS_INTERVAL.total_seconds()
"""Seconds between two lines about a task, and two writes to a FederatedConsent. The first waits as
long, too."""

TOPIC = "progress"
"""The terminal's topic for a failure to keep the owner's view."""


def read_record(agent: Agent, offer: Offer, *, for_owner: bool) -> ProgressRecord | None:
    """The record that the task's launcher last wrote, if it has, as of now.

    A launcher stops writing if its node is lost, so a record ages from when it was first read. The
    file's own time may come from the clock of a file server.
    """
    folder = agent.folder
    path = storage.progress_path(folder, offer, for_owner=for_owner)
    try:
        record = ProgressRecord.from_json(nofollow.read_text(folder.root, path, PROGRESS_LIMIT))
    except OSError, ValueError:  # an older image writes none, and a script may spoil it
        return None
    if record.task != task_id(offer.task):
        return None
    known, now = agent.records[offer.id].last_read, time.monotonic()
    if for_owner not in known or known[for_owner][0] != record:
        known[for_owner] = record, now
    return record.after(now - known[for_owner][1])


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
    if offer is None or consent is None or state.blockers:
        return
    is_running = workload is not None and workload.state is WorkloadState.READY
    name, known = f"progress {offer.id}", agent.records[offer.id]
    if not (is_running and agent.takes_progress and agent.requests.can_start(name)):
        return
    now = time.monotonic()
    if known.progress_at is None or now - known.progress_at >= SEND_INTERVAL:
        is_first, known.progress_at = known.progress_at is None, now
        shared = choose_shared(read_record(agent, offer, for_owner=False), offer, consent)
        if shared is not None and not is_first:
            # A proxy may block this route, and a fork's failures do not delay the agent's reports.
            client, body = agent.client.fork(), shared.to_json().encode()
            future = client.start_write("offers", offer.id, "progress", body=body)
            # The agent's other requests report a gateway that is away, or a withdrawn task.
            agent.requests.add(name, future, lambda _: None, lambda _: None)


def show_progress(agent: Agent) -> None:
    """Show the owner the whole records of the running tasks, if it is time to. Raises
    ClusterError."""
    now = time.monotonic()
    if agent.shown_at is not None and now - agent.shown_at < SEND_INTERVAL:
        return
    agent.shown_at, at = now, truncate_time(datetime.now(UTC))
    tasks: dict[str, list[TaskActivity]] = {}
    for offer, task in _list_running(agent, at):
        known = agent.records[offer.id]
        known.line_at = known.line_at or now
        if now - known.line_at >= SHOW_INTERVAL:
            known.line_at, known.is_long = now, True
            line = f"{format_title(offer)} ({task.role}): {format_progress(task, at)}"
            agent.terminal.show(escape.line(line))
        if agent.is_local or known.is_long:
            tasks.setdefault(consent_name(offer), []).append(task)
    activities = dict(standing.describe(agent, at))
    for name, own in tasks.items():
        shown = activities.get(name) or SiteActivity(updated_at=at)
        activities[name] = shown.replace(summary=activity.summarize(own[0]), tasks=own[:MAX_TASKS])
    if agent.is_local:
        _write_file(agent, activities)
    else:
        _write_statuses(agent, activities, now)


def _list_running(agent: Agent, now: datetime) -> Iterator[tuple[Offer, TaskActivity]]:
    """The running tasks that have a record, those of the newest round first."""
    started = agent.runner.statuses()
    for offer in sorted(agent.list_open_offers(), key=lambda one: (-one.task.round, one.id)):
        is_running = offer.id in started and started[offer.id].state is WorkloadState.READY
        if is_running and (record := read_record(agent, offer, for_owner=True)) is not None:
            yield offer, activity.describe_record(offer.key, record, now)


def _write_file(agent: Agent, activities: Mapping[str, SiteActivity]) -> None:
    try:
        activity_file.write(agent.folder, activities)
    except OSError as error:
        agent.terminal.set_status(TOPIC, f"cannot write {activity_file.FILE}: {error.strerror}")
    else:
        agent.terminal.set_status(TOPIC, "")


def _write_statuses(agent: Agent, activities: Mapping[str, SiteActivity], now: float) -> None:
    written = {name: at for name, at in agent.written_at.items() if now - at < SHOW_INTERVAL}
    agent.written_at = written
    default = activities.get(activity_file.WHOLE_SITE)
    for name, consent in agent.consents.read_all().items():
        if consent is None or name in written:
            continue
        old, new = consent.status.activity, activities.get(name, default)
        if old and new and not new.tasks:  # a later time alone is not worth a write
            old = old.replace(updated_at=new.updated_at)
        if old == new:
            continue
        # A CRD that has dropped this flag would drop the activity too.
        if consent.status.known_context.can_set_live_loss:
            written[name] = now
            with contextlib.suppress(errors.Conflict, errors.Gone):  # the owner has just changed it
                agent.consents.update_status(name, activity=new)
