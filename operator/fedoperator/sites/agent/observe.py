"""Collects what `next_step` needs to know about a task, from the site's files and records."""

from dataclasses import replace

from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import WorkloadStatus
from fedoperator.sites.agent.consent.base import ConsentDecision
from fedoperator.sites.agent.model_plan import Stock
from fedoperator.sites.agent.models import download, unfinished_downloads
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import TaskState
from fedoperator.sites.agent.transport.meter import TransferStatus
from fedoperator.sites.records import base_cache, storage
from fedtrain.common import file_status
from fedtrain.contract import Role, is_only_acknowledged


def observe_task(
    agent: Agent, offer_id: str, workload: WorkloadStatus | None, decision: ConsentDecision
) -> TaskState:
    record, transfer = agent.records[offer_id], agent.transfers.read_status(offer_id)
    if record.unrecorded is not None:
        transfer = TransferStatus(percent=0, total=0, problem=record.unrecorded)
    state = TaskState(
        offered=(agent.tasks or {}).get(offer_id) or agent.probes.get(offer_id),
        blockers=decision.blockers,
        is_refused=decision.is_final,
        is_withdrawn=decision.is_withdrawn,
        workload=workload,
        reported=record.reported,
        problem=record.problem,
        transfer=transfer,
        setback=record.setback,
    )
    if state.offer and state.offer.task.role is Role.OPEN and state.offer.task.uid in agent.closed:
        return replace(state, is_closed=True)
    if (offer := state.offer) is None or decision.lacks_consent:
        return state
    if workload is not None:
        is_first_run = record.repeated in (None, workload.uid)
        is_due = workload.finished and is_first_run and not is_only_acknowledged(offer.task)
        is_lost = is_due and not storage.has_output(agent.folder, offer)
        return replace(state, has_lost_output=is_lost, refusal=agent.copies.find_refusal(offer_id))
    if not decision.has_base_copy and (stock := observe_base(agent, offer)).lacks_base:
        return replace(state, stock=stock)
    # An offer has no digest of its set of updates, and a restored coordinator reuses the names of
    # sets, so a set counts only if it was fetched for this very task.
    is_trusted = offer.task.role is not Role.OPEN or record.has_fetched
    if is_trusted and storage.has_model(agent.folder, offer):
        return replace(state, has_model=True)
    return replace(state, stock=_observe_downloads(agent, offer))


def observe_base(agent: Agent, offer: Offer) -> Stock:
    """A cached base model counts only while it is unchanged since it was hashed."""
    if offer.base is None or offer.task.role is Role.OPEN:
        return Stock()
    stats = agent.verified.get((offer.task.uid, offer.base.digest))
    path = agent.folder.root / base_cache.subpath(offer.base.digest)
    try:
        is_verified = stats is not None and stats == base_cache.stat_files(path)
    except OSError:  # the owner is removing the model
        is_verified = False
    return Stock(lacks_base=not is_verified, has_cached_base=file_status.exists(path))


def _observe_downloads(agent: Agent, offer: Offer) -> Stock:
    folder, is_pending = agent.folder, agent.requests.is_pending
    training = storage.training_folder(folder, offer)
    begun = unfinished_downloads.list_earlier(folder, offer)
    awaited = storage.model_name(offer), agent.records[offer.id].finishing
    return Stock(
        is_arriving=any(map(is_pending, awaited)),
        has_begun=storage.has_download(folder, offer),
        models={str(one.relative_to(training)) for one in storage.list_models(folder, training)},
        earlier={one: download.count_bytes(one.path) for one in begun},
        in_use={storage.model_name(one) for one in agent.list_open_offers()},
        in_transfer={one for one in begun if is_pending(one.model_name)},
    )
