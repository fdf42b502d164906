"""The agent's main loop: for each task, it observes, lets `next_step` decide, and acts.

The main thread makes all decisions and starts and stops workloads, while requests run in the
client's threads. All state is in files or Kubernetes objects, so a restarted agent picks it up.
"""

import functools
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from typing import NoReturn

from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.kube import errors
from fedoperator.protocol.joining import ProposedRoster
from fedoperator.protocol.listing import Listing, OfferedTask
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.rounds.observed import Problem, WorkloadState
from fedoperator.runtime import gpu_discovery
from fedoperator.runtime.signals import Signals
from fedoperator.sites.agent import (
    actions,
    consent_changes,
    early_requests,
    live_progress,
    observe,
    opened_sets,
    readiness,
    retention,
    standing,
    unsent_guard,
)
from fedoperator.sites.agent.check.trial import Tools
from fedoperator.sites.agent.consent.base import ConsentDecision
from fedoperator.sites.agent.model_actions import ModelActions
from fedoperator.sites.agent.model_plan import plan_model
from fedoperator.sites.agent.request_errors import GATEWAY, REPORTS, track_request
from fedoperator.sites.agent.results.ending import Ending
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.status_lines import format_devices, format_status
from fedoperator.sites.agent.steps import next_step
from fedoperator.sites.agent.transport.responses import read_json
from fedoperator.sites.records import probe_notes
from fedoperator.sites.records.consent.coverage import consent_name
from fedoperator.sites.records.consent.shown_request import OTHER_FOLDER_WARNING, RESTORE_WARNING
from fedoperator.sites.records.restores import Loss

_SWEEP_INTERVAL = 60.0  # between searches for files that are no longer used
_GPU_INTERVAL = 300.0  # between counts of the GPUs
_LONGEST_SILENCE = 30.0  # of a gateway, since requests to a frozen one take minutes to fail
_BUSY_POLL_INTERVAL = 0.01  # while each poll starts or stops processes
_CLUSTER, _SECOND_AGENT, _NOTICES, _LEDGER = "cluster", "second agent", "notices", "ledger"
_ROSTER, _GPUS, _UNSENT = "roster", "GPUs", "unsent"
_TOPICS = {
    GATEWAY,
    REPORTS,
    _CLUSTER,
    _SECOND_AGENT,
    _NOTICES,
    _LEDGER,
    _UNSENT,
    live_progress.TOPIC,
}
"""The terminal's topics, besides offer ids."""


def run(agent: Agent, signals: Signals, is_done: Callable[[], bool] = lambda: False) -> None:
    """Poll until a signal arrives or `is_done`, which is called between polls, says so.
    Raises UsageError if the site has another agent."""
    while not (is_done() or signals.received):
        signals.wait(_BUSY_POLL_INTERVAL if poll(agent) else actions.POLL_INTERVAL)
    agent.recorder.record_decisions()  # the goodbye carries the token of a last withdrawal


def poll(agent: Agent) -> bool:
    """Advance every task by one step, and return whether to poll again right away."""
    try:
        agent.requests.run_callbacks()
        _request_offers(agent)
        _request_roster(agent)
        changed = agent.runner.poll()
        _stop_tasks_without_consent(agent)
        consent_changes.poll(agent)
        changed |= agent.runner.manage_idle(agent.consents, agent.resident, datetime.now(UTC))
        agent.terminal.set_status(_LEDGER, escape.line(agent.copies.poll(agent.runner.statuses())))
        agent.terminal.set_status(_UNSENT, escape.line(unsent_guard.poll(agent)))
        _sweep(agent)
        _recount_gpus(agent)
        if agent.duplicate_error:
            _exit_as_duplicate(agent)
        changed |= _advance_trials(agent)
        if agent.tasks is not None:
            changed |= _advance_tasks(agent, agent.tasks)
            early_requests.advance(agent, agent.early)
            standing.track_updates(agent)
        agent.recorder.poll({*(agent.tasks or ()), *agent.probes})
        if agent.tasks is not None:
            agent.results.poll(agent.trainings or {})
        live_progress.show_progress(agent)
    except errors.ClusterError as error:  # the next poll tries again
        agent.terminal.set_status(_CLUSTER, f"waiting for the cluster's API server: {error}")
        return False
    agent.terminal.set_status(_CLUSTER, "")
    return changed


def watch_consents(agent: Agent) -> None:
    """Act on a withdrawal while the stopping agent waits for checkpoints, and sends nothing."""
    _stop_tasks_without_consent(agent)
    agent.runner.manage_idle(agent.consents, agent.resident, datetime.now(UTC))
    agent.terminal.set_status(_UNSENT, escape.line(unsent_guard.poll(agent)))
    agent.recorder.record_decisions()


def follow_ending(agent: Agent, ending: Ending) -> bool:
    """Record how the listed trainings stand, and return whether nothing is left to wait for."""
    is_busy = agent.results.is_fetching or agent.checks.is_running
    if agent.has_all_notices:
        ending.record(agent.results.list_outcomes())
    elif agent.tasks is not None:
        is_busy = True  # the gateway answers, but any training may be under way
    for name, workload in agent.runner.statuses().items():
        is_busy |= not (workload.finished and agent.copies.is_settled(name))
    for offer in agent.list_open_offers():  # a task can arrive before the notice of its training
        is_busy |= offer.task.uid not in (agent.trainings or ())
    return ending.is_due(time.monotonic(), is_busy=is_busy, is_confirmed=agent.results.has_reported)


def _advance_tasks(agent: Agent, tasks: Mapping[str, OfferedTask]) -> bool:
    started, changed = agent.runner.statuses(), False
    newest = _newest_offer_ids([*tasks.values(), *agent.early.values()])
    kept = retention.select_last_failures(started)
    for name in sorted((tasks.keys() | started.keys()) - agent.probes.keys()):
        task, workload = tasks.get(name), started.get(name)
        is_unsettled = workload and workload.finished and not agent.copies.is_settled(name)
        if is_unsettled or agent.checks.owns(name) or (task is None and name in kept):
            continue
        decision = ConsentDecision()
        has_run = workload is not None and workload.state is WorkloadState.SUCCEEDED
        is_history = has_run and name not in newest and task is not None and task.is_finished
        if task is not None and (offer := task.offer) is not None and not is_history:
            decision = agent.consents.check(offer, datetime.now(UTC), is_newest=name in newest)
            is_held = decision.is_in_doubt or unsent_guard.is_void(agent, offer)
            if is_held and workload is not None and not decision.lacks_consent:
                agent.transfers.cancel_upload(name)
                continue
        state = observe.observe_task(agent, name, workload, decision)
        step = next_step(state)
        agent.terminal.set_status(name, format_status(name, state, step, agent.consents.flags))
        changed |= actions.take_step(agent, name, state, step, decision.consent)
        live_progress.send_progress(agent, state, decision.consent)
    return changed


def _newest_offer_ids(tasks: Iterable[OfferedTask]) -> set[str]:
    """The newest offer for each consent, which is the one that the owner sees. An older one may
    keep running until its round ends."""
    offers = sorted(
        (task.offer for task in tasks if task.offer is not None),
        key=lambda offer: (offer.is_early, offer.task.round, offer.task.attempt),
    )
    return set({consent_name(offer): offer.id for offer in offers}.values())


def _stop_tasks_without_consent(agent: Agent) -> None:
    """Stop running tasks that the owner no longer allows. This must not depend on the gateway,
    which may be down, reject the site's key, or have changed the offer."""
    now = datetime.now(UTC)
    for offer_id, workload in agent.runner.statuses().items():
        is_running = not (workload.finished or workload.deleting or agent.checks.owns(offer_id))
        if is_running and not agent.runner.is_allowed(workload, agent.consents, now):
            agent.log(f"stopping {offer_id}: the consent no longer allows it")
            agent.runner.stop(workload)


def _sweep(agent: Agent) -> None:
    """Delete the files of finished trainings, even if the gateway never responds again."""
    if time.monotonic() - agent.swept_at >= _SWEEP_INTERVAL:
        offers = agent.list_open_offers()
        retention.sweep(agent.folder, agent.runner, offers + agent.checks.offers)
        probe_notes.retain(agent.folder.root, offers)
        agent.swept_at = time.monotonic()


def _recount_gpus(agent: Agent) -> None:
    """Tell the owner if the GPUs have changed, because a running container can lose them."""

    def on_counted(count: int) -> None:
        if count != agent.gpus:
            agent.log(f"warning: the GPUs have changed; {format_devices(count)}")
        agent.gpus = count

    if agent.gpus is not None and agent.requests.can_start(_GPUS):
        counting = agent.client.run_in_thread(gpu_discovery.count_devices)
        track_request(agent, _GPUS, counting, on_counted)
        agent.requests.delay(_GPUS, _GPU_INTERVAL)


def _exit_as_duplicate(agent: Agent) -> NoReturn:
    """Stop all tasks and exit, because the site has another agent. Jobs would otherwise outlive
    this one, with nobody to check them against their consents."""
    for workload in agent.runner.statuses().values():
        if not workload.finished:
            agent.runner.stop(workload)
    remedy = "stop one of the two, or give each its own name and key"
    raise UsageError(f"{agent.duplicate_error}; {remedy}")


def _advance_trials(agent: Agent) -> bool:
    tools = Tools(
        folder=agent.folder,
        runner=agent.runner,
        client=agent.client,
        consents=agent.consents,
        requests=agent.requests,
        provide_base=functools.partial(_provide_base, agent),
    )
    listed = (*(agent.tasks or {}).values(), *agent.early.values())
    return agent.checks.poll(tools, listed, agent.log)


def _provide_base(agent: Agent, offer: Offer, task: OfferedTask | None) -> bool | Problem:
    """Get a trial's base model. Without a listed `task`, only a cached one will do."""
    stock, record = observe.observe_base(agent, offer), agent.records[offer.id]
    if not stock.lacks_base:
        return True
    if task is not None or stock.has_cached_base:
        task = task or OfferedTask(offer=offer)
        ModelActions(agent, task, offer).carry_out(plan_model(task, stock))
    problem, record.problem = record.problem, None
    return problem or False


def _request_offers(agent: Agent) -> None:
    """Long-poll the gateway, which responds when the offers change or after 10 s."""
    if agent.requests.can_start(GATEWAY) and not agent.duplicate_error:
        agent.polled_at = time.monotonic()
        wait = agent.client.start_poll(agent.cursor, lambda r: Listing.from_document(read_json(r)))
        track_request(agent, GATEWAY, wait, functools.partial(_handle_offers, agent))
    elif time.monotonic() - agent.polled_at > _LONGEST_SILENCE:
        agent.is_cut_off = True


def _request_roster(agent: Agent) -> None:
    """Fetch each training's roster once, for the owner to review."""
    notices = (agent.trainings or {}).items()
    uids = [uid for uid, one in notices if one.introduction and one.introduction.has_roster]
    agent.rosters = {uid: agent.rosters[uid] for uid in uids if uid in agent.rosters}
    uid = next((uid for uid in uids if uid not in agent.rosters), None)
    if uid is not None and agent.requests.can_start(_ROSTER):
        wait = agent.client.start_request(
            "GET",
            "trainings",
            uid,
            "roster",
            read=lambda r: ProposedRoster.from_document(read_json(r)),
        )
        track_request(agent, _ROSTER, wait, lambda sent: agent.rosters.update({uid: sent.text}))
        agent.requests.delay(_ROSTER, 1.0)  # the gateway may have dropped it since its notice


def _compare_tokens(agent: Agent, listing: Listing) -> bool:
    """Notice a restore, and return whether the agent may act on the gateway's list."""
    try:
        loss = agent.tokens.compare(listing.token, listing.folder_token)
        if loss is Loss.RESTORED:
            agent.log(f"warning: nothing runs until you answer again. {RESTORE_WARNING}")
        elif loss is Loss.OTHER_FOLDER:
            agent.log(f"warning: {OTHER_FOLDER_WARNING}")
        closed = opened_sets.close_after_restore(agent.folder.root, listing, agent.consents)
        for uid in closed.keys() - agent.closed.keys():
            agent.log(f"warning: {closed[uid]}: {opened_sets.RESTORED.message}")
        agent.closed = closed
        agent.send_tokens()
    except OSError as error:
        if listing.token is None and listing.folder_token is None:
            return True  # there is nothing to compare, and no result leaves without a new token
        agent.terminal.set_status(GATEWAY, f"cannot compare the gateway's token: {error}; retrying")
        agent.requests.delay(GATEWAY, actions.POLL_INTERVAL)
        return False
    return True


def _handle_offers(agent: Agent, listing: Listing) -> None:
    """Store the new list of offers, and delete the files and records of all other tasks."""
    agent.is_cut_off = False
    if not _compare_tokens(agent, listing):
        return
    finished = {name for name, task in (agent.tasks or {}).items() if task.is_finished}
    agent.cursor, agent.tasks, agent.resident = listing.cursor, listing.tasks, listing.resident
    agent.takes_progress = listing.takes_progress
    agent.trainings, invalid = listing.trainings, listing.rejected
    agent.has_all_notices = listing.trainings is not None and not invalid
    agent.terminal.set_status(_NOTICES, f"rejected a notice: {invalid[0]}" if invalid else "")
    agent.terminal.set_status(GATEWAY, f"connected to the gateway as {agent.client.site}")
    if second_agent := listing.second_agent:
        message = f"the gateway refused a second agent with this site's key at {second_agent}"
        agent.terminal.set_status(_SECOND_AGENT, f"{message}; replace the key unless it is yours")
    agent.early = early_requests.select(listing, agent.records)
    agent.probes = readiness.list_probes(agent.early)
    listed = agent.tasks.keys() | agent.early.keys() | agent.probes.keys()
    agent.transfers.cancel_withdrawn(listed)
    agent.remove_unneeded()
    agent.terminal.retain_topics(listed | _TOPICS)
    for name in agent.records.keys() - listed:
        del agent.records[name]
    for name, task in agent.tasks.items():
        record = agent.records[name]
        if name in finished and not task.is_finished:
            record.reported = None  # a restored coordinator has forgotten the result
        if task.state == "Ready" and record.reported is None:
            record.reported = Progress(state="Ready")
