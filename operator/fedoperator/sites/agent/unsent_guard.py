"""Compares each worker's origin with its consent, and discards the work if they differ.

An origin becomes void first, and valid again only after the processes have ended, the files are
gone and the audit log says so. Each step can be repeated, so the agent may be killed at any point.
"""

import time
from concurrent import futures
from functools import partial

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.protocol.offers import Offer
from fedoperator.resources.task_result import SITE_DISK_FAILED
from fedoperator.rounds.observed import AttemptKey, Problem
from fedoperator.sites.agent.ledger.copies import QUEUED
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import CONSENT_MISSING, DATA_KEEPS_CHANGING
from fedoperator.sites.agent.unsent import data_files, leftovers, origins, readings
from fedoperator.sites.agent.unsent.origins import Origin, Worker
from fedoperator.sites.records import consequences, storage
from fedoperator.sites.records.audit import decisions, log
from fedoperator.sites.records.consent import data_terms
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.data_terms import Revision
from fedtrain.contract import LOCAL_RESULT_FILES, Role

_DISCARDING = Problem(
    reason=QUEUED, message="the work from before your withdrawal or change is being discarded"
)
COMPARING = Problem(reason=QUEUED, message="the data files are being checked for changes")
_INVALID = Problem(reason=CONSENT_MISSING, message=decisions.INVALID)
_SCAN_WAIT, _SCAN_LIFETIME = 1.0, 10.0
"""Seconds for which the agent stands still for a scan of data files, and trusts its result."""


def compare(origin: Origin, spec: ConsentSpec | None, revision: Revision) -> Origin:
    """The origin after the agent has seen a consent. None is an invalid one, which allows nothing,
    but whose terms are unknown until it is repaired."""
    if (origin.is_void and not origin.keeps_state) or origin.fingerprint is None:
        return origin
    # Of two edits that the agent has not seen apart, the first may have been a withdrawal.
    has_seen_all = revision.other_edits - origin.other_edits in (0, 1)
    is_same = spec is None or origin.fingerprint == data_terms.compute_fingerprint(spec, revision)
    if has_seen_all and is_same:
        return origin.replace(other_edits=revision.other_edits)
    return origin.void()


def poll(agent: Agent) -> str:
    """Notice withdrawals and changes, and take the next step of each discard. This needs no
    gateway. Returns what the owner must repair, if anything."""
    try:
        known = _load(agent)
    except OSError as error:
        return f"nothing starts or leaves while the origin of unsent work is unknown: {error}"
    consents, fault = agent.consents.read_all(), ""
    for worker in list(known):
        try:
            _follow(agent, worker, consents.get(worker.consent, Consent(name=worker.consent)))
        except OSError as error:
            fault = f"{worker.consent} waits until its unsent work is discarded: {error}"
    return fault


def admit(
    agent: Agent, offer: Offer, consent: Consent, *, is_upload: bool = False
) -> Problem | None:
    """Bind a task to the consent and files with which it is about to start or be sent, or return
    why it must wait."""
    return check_consent(agent, offer, consent) or _check_files(
        agent, offer, consent, is_upload=is_upload
    )


def check_consent(agent: Agent, offer: Offer, consent: Consent | None) -> Problem | None:
    """The quick part of `admit`. A key holder's opening is not computed from the data."""
    if consent is None:
        return _INVALID
    if offer.task.role is Role.OPEN:
        return None
    worker = Worker.from_offer(offer)
    try:
        revision = agent.consents.read_revision(consent)
        origin = compare(_load(agent).get(worker, Origin()), consent.spec, revision)
        if origin.is_void:
            _store(agent, worker, origin)
            return _DISCARDING
        starts_again = origin.discard is not None and origin.fingerprint is None
        if starts_again:
            leftovers.remove_states(agent.folder, worker)
        attempts = {*origin.initial_attempts, offer.task.attempt}
        unconfirmed = tuple(sorted(attempts)) if offer.task.role is Role.INIT else ()
        bound = _bind(origin, consent.spec, revision)
        _store(agent, worker, bound.replace(initial_attempts=unconfirmed))
    except OSError as error:
        return Problem(reason=SITE_DISK_FAILED, message=str(error))
    if starts_again:
        agent.log(f"{consent.name} starts again. {consequences.describe(consent.spec)}")
    return None


def is_void(agent: Agent, offer: Offer) -> bool:
    """Whether nothing may be reported of the task's workload, which is being discarded."""
    origin = (agent.origins or {}).get(Worker.from_offer(offer))
    return origin is not None and origin.is_void and offer.task.role is not Role.OPEN


def identify_test_data(agent: Agent, offer: Offer, spec: ConsentSpec) -> str:
    """A value that is equal for admitted tasks whose scores can be compared. If the agent cannot
    see the files, they may have been replaced during any withdrawal. Raises OSError."""
    worker = Worker.from_offer(offer)
    if offer.task.role not in LOCAL_RESULT_FILES:
        return ""
    if digests := data_files.read_tested(agent.folder.root, offer):
        return data_terms.fingerprint_records(spec, digests)
    return _load(agent)[worker].discard or "original"


def _check_files(
    agent: Agent, offer: Offer, consent: Consent, *, is_upload: bool
) -> Problem | None:
    """An agent on a cluster cannot see the data, and only a recipe's command names its files."""
    task, record, root = offer.task, agent.records[offer.id], agent.folder.root
    if not agent.is_local or task.probe or task.role in (Role.INIT, Role.OPEN):
        return None
    command, folder = RecipeCommand.parse(offer.trainer), data_files.find_folder(consent)
    if (command or not is_upload) and (missing := data_files.check_folder(consent)):
        record.scan = None
        return missing
    if command is None or folder is None:
        return None
    worker = Worker.from_offer(offer)
    origin = _load(agent)[worker]
    if origin.is_stopped:
        return Problem(reason=DATA_KEEPS_CHANGING, message=_explain_stop(agent, worker))
    if record.scan is None or record.scans_upload != is_upload:
        if is_upload:
            scan = partial(data_files.scan_for_upload, root, offer, folder)
        else:
            scan = partial(
                data_files.scan_for_start,
                root,
                offer,
                folder,
                command.with_answers(consent.spec.give),
            )
        record.scans_upload = is_upload
        record.scan = agent.client.run_in_thread(scan)
        futures.wait([record.scan], _SCAN_WAIT)
    if not record.scan.done():
        return COMPARING
    ended, record.scan = record.scan, None
    try:
        found = ended.result()
        if time.monotonic() - found.ended_at > _SCAN_LIFETIME:
            return COMPARING
        if found.has_changed:
            lost = (*origin.lost_rounds, *_list_lost_rounds(agent, offer, is_upload=is_upload))
            _store(agent, worker, origin.replace(is_void=True, keeps_state=True, lost_rounds=lost))
            return _DISCARDING
        if not is_upload:
            has_output = storage.has_output(agent.folder, offer)
            readings.record_start(
                root, offer, found.grown, agent.tasks or (), has_output=has_output
            )
            data_files.record(root, worker, found)
    except OSError as error:
        return Problem(reason=SITE_DISK_FAILED, message=f"cannot check the data files: {error}")
    return None


def _list_lost_rounds(agent: Agent, offer: Offer, *, is_upload: bool) -> set[int]:
    """The rounds whose work a discard takes. A change between two tasks takes none."""
    task, worker = offer.task, Worker.from_offer(offer)
    lost = {task.round} if is_upload else set()
    for reading in readings.read_all(agent.folder.root, worker).values():
        if reading.listed and (reading.role, reading.round) == (task.role, task.round):
            lost.add(task.round)  # an interrupted run, which this one could have resumed
    started = agent.runner.statuses()
    for other in agent.list_open_offers():
        if other.id in started and _belongs_to(worker, other.id, other.key):
            lost.add(other.task.round)
    return lost


def _explain_stop(agent: Agent, worker: Worker) -> str:
    command = f"fedtrain consent {worker.consent} {agent.consents.flags} --data FOLDER"
    remedy = f"train on a snapshot: copy them to a folder that stays the same, and run `{command}`"
    return f"{decisions.FILES_KEEP_CHANGING}, so the site has stopped training; {remedy}"


def _follow(agent: Agent, worker: Worker, consent: Consent | None) -> None:
    origin = _load(agent)[worker]
    if origin.fingerprint is None and not origin.is_void:
        return
    spec = None if consent is None else consent.spec
    consent = consent or Consent(name=worker.consent)
    origin = compare(origin, spec, agent.consents.read_revision(consent))
    if origin.initial_attempts and _has_initial_model(agent, worker):
        origin = origin.replace(initial_attempts=())
    try:
        _store(agent, worker, origin)
    finally:  # a full disk must not keep the work going
        has_ended = origin.is_void and _stop_work(agent, worker)
    if not has_ended:
        return
    leftovers.remove(agent.folder, worker, origin)
    # Changed files are only noticed for an offer, so the gateway has answered in both cases.
    if agent.tasks is not None or origin.keeps_state:  # otherwise `check_consent` does it
        leftovers.remove_states(agent.folder, worker)
    data_files.forget(agent.folder.root, worker)
    if origin.keeps_state:
        reason = decisions.FILES_KEEP_CHANGING if origin.is_stopped else decisions.FILES_CHANGED
        log.append(agent.folder.root, decisions.DISCARDED, worker._asdict() | {"reason": reason})
        if not origin.is_stopped:  # otherwise each task says why it cannot start
            agent.log(f"{worker.consent}: {reason}, so its round starts over")
        # The fingerprint stays, because a later withdrawal must still discard the state.
        _store(agent, worker, origin.replace(is_void=False, keeps_state=False))
        return
    allow = consent.spec.allow
    answered = consent.spec.refuse if allow is None else allow.training
    if answered in (None, worker.uid):  # otherwise a later training has taken over the name
        agent.recorder.record_changes()
        log.append(agent.folder.root, decisions.DISCARDED, worker._asdict())
        agent.log(f"{worker.consent}: all unsent work is discarded after your withdrawal or change")
    _store(agent, worker, Origin(discard=origin.discard))


def _has_initial_model(agent: Agent, worker: Worker) -> bool:
    """Whether the coordinator has received the training's initial model."""
    for task in (agent.tasks or {}).values():
        if task.offer is None or task.offer.task.uid != worker.uid:
            continue
        if task.offer.task.model is not None or task.state == "Succeeded":
            return True
    return False


def _stop_work(agent: Agent, worker: Worker) -> bool:
    """End the worker's uploads and processes, and return whether all of them are gone."""
    is_busy = False
    open_offers = {offer.id: offer for offer in agent.list_open_offers()}
    for name, offer in open_offers.items():
        if _belongs_to(worker, name, offer.key):
            agent.transfers.cancel_upload(name)
            is_busy |= agent.requests.is_pending(f"upload {name}")
            record = agent.records[name]
            record.problem = record.unrecorded = record.probe = record.scan = None
    for name, workload in list(agent.runner.statuses().items()):
        is_reported = workload.finished and agent.tasks is not None and name not in open_offers
        if is_reported or not _belongs_to(worker, name, workload.key):
            continue
        is_busy = True
        # What a finished task is charged depends on its outcome, which `stop` forgets.
        if not workload.finished or agent.copies.is_settled(name):
            agent.runner.stop(workload)
    return agent.runner.drain(worker) and not is_busy


def _belongs_to(worker: Worker, offer_id: str, key: AttemptKey) -> bool:
    is_own = offer_id.startswith(f"{worker.uid}.") and key.participant == worker.participant
    return is_own and key.role is not Role.OPEN


def _bind(origin: Origin, spec: ConsentSpec, revision: Revision) -> Origin:
    fingerprint = data_terms.compute_fingerprint(spec, revision)
    return origin.replace(fingerprint=fingerprint, other_edits=revision.other_edits)


def _store(agent: Agent, worker: Worker, origin: Origin) -> None:
    """A void origin holds at once, and any other only when it is on disk. Raises OSError."""
    known = _load(agent)
    if origin.is_void:
        known[worker] = origin
    elif origin == known.get(worker):
        return
    if origin != origins.read(agent.folder.root, worker):
        origins.write(agent.folder.root, worker, origin)
    known[worker] = origin


def _load(agent: Agent) -> dict[Worker, Origin]:
    """All origins. The first call also adopts the work of a released agent. Raises OSError."""
    if agent.origins is not None:
        return agent.origins
    root = agent.folder.root
    known = origins.read_all(root)
    consents = {consent.name: consent for consent in agent.recorder.record_changes()}
    for worker, origin in origins.reconstruct(log.read_entries(root)).items():
        if worker not in known:
            consent = consents.get(worker.consent, Consent(name=worker.consent))
            revision = agent.consents.read_revision(consent)
            bound = _bind(origin, consent.spec, revision)
            # The log shows a single change, but not one that was taken back in the meantime.
            known[worker] = bound.void() if revision.changes > 1 else bound
            origins.write(root, worker, known[worker])
    agent.origins = known
    return known
