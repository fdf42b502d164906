"""The agent's own checks of a task with shared noise, which trust neither the task nor its image.

The agent needs the roster's numbers to compute the site's share, but on a cluster it may not read
the identity's Secret. So the task leaves its roster beside its copy of the ledger, and the agent
believes it only if it has the fingerprint that the owner has accepted.
"""

import json
import os
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import replace

from fedoperator.api.consent_status import Blocker
from fedoperator.rounds.observed import Problem
from fedoperator.runtime import roster_terms
from fedoperator.sites.agent.ledger import charges
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.records import nofollow
from fedoperator.sites.records.consent import blockers
from fedoperator.sites.records.consent.blockers import Reason
from fedoperator.sites.records.ledger import charged_data, location
from fedoperator.sites.records.ledger.location import Location
from fedoperator.sites.records.ledger.task_records import TaskRecord
from fedtrain.contract import ROSTER_FILE, UPDATE_FILE, ParticipantTask, Receipt, Role, decode_task
from fedtrain.privacy import ledger
from fedtrain.privacy.accounting import shares
from fedtrain.privacy.ledger import Ledger, SharedUpdate
from fedtrain.privacy.ledger import shared as ledger_shared

NOT_SEALED = Problem(
    reason="NotSealed",
    message="the update has only a share of the noise, but is not masked for the site's roster, so "
    "it was not sent; check the training's image",
)
WRONG_SHARE = Problem(
    reason=charges.BYPASSED.reason,
    message="the update was not charged with the noise that its task and the site's roster call "
    "for, so it was not sent; check the training's image",
)
_ROSTER_LIMIT, _HEADER_LIMIT = 2**24, 100_000_000


def has_share(task: ParticipantTask) -> bool:
    """Whether the task sends an update with a share of the noise."""
    return task.shared_noise is not None and task.role is Role.TRAIN


def check_start(
    task: ParticipantTask, part: Location, ledgers: Mapping[str, Ledger]
) -> list[Blocker]:
    """Why a participant may not join a training.

    Raises LedgerError and OSError. ledgers: all of the site, by name.
    """
    if not has_share(task) or (first := _plan_first(task)) is None:
        return []
    known = ledger.read(part.folder)
    if known.shared_of(task.uid):
        return []
    try:
        ledger_shared.check_alone(first, _list_updates(ledgers.values()))
    except ledger.SharedNoiseError as error:
        message = "with shared noise, a site takes part with one participant and ledger"
        return [blockers.build(Reason.UNFIT_FOR_SHARED_NOISE, message, str(error))]
    if (lack := find_lack_of_room(task, charged_data.add_linked(known, part))) is not None:
        path = shlex.quote(str(part.whole.old_folder))
        message = "the site's privacy limit has no room for all rounds of the training"
        remedy = f"{lack}; raise it with `fedtrain privacy limit EPSILON --folder {path}`"
        return [blockers.build(Reason.NO_ROOM, message, remedy)]
    return []


def find_lack_of_room(task: ParticipantTask, known: Ledger) -> str | None:
    """Why a limit of the ledger does not let a participant join, if one does not."""
    if (first := _plan_first(task)) is None:
        return None
    spent = [event for one in known.site for event in one.events()]
    return ledger_shared.explain_lack_of_room(first, spent, known.limits_for(task.uid))


def _plan_first(task: ParticipantTask) -> SharedUpdate | None:
    """Whether a participant may join depends on σ, which is the same for every roster. A request
    is attempt 0, which no entry can have."""
    return _plan_update(replace(task, attempt=max(1, task.attempt)), minimum=2, colluders=1)


def check_charges(part: Location, record: TaskRecord, found: Ledger) -> Problem | None:
    """Why the agent does not accept what a task has charged for its own attempt to its copy
    `found`. `charges.take_over` checks the rest. Raises LedgerError and OSError."""
    known = ledger.read(part.folder)
    own = [update for update in found.updates if update.key == record.key]
    if len(own) <= record.count_updates(known):
        return None
    if record.shared_task is None:
        return WRONG_SHARE if any(isinstance(one, SharedUpdate) for one in own) else None
    task = decode_task(record.shared_task)
    assert isinstance(task, ParticipantTask)
    wanted = _plan_under_roster(task, part, found)
    if wanted is None or any(update != wanted for update in own):
        return WRONG_SHARE
    names = (one for one in location.list_ledgers(part.root) if one.name != part.name)
    try:
        ledger_shared.check_alone(wanted, _list_updates(ledger.read(one.folder) for one in names))
    except ledger.SharedNoiseError as error:
        return charges.withhold(error.reason, error)
    return None


def find_charge(task: ParticipantTask, known: Ledger) -> SharedUpdate | None:
    """The ledger's entry for exactly this task, whose offer may have changed since it ran."""
    for update in known.shared_of(task.uid):
        if (update.round, update.attempt) == (task.round, task.attempt):
            return (
                update if update == _plan_update(task, update.minimum, update.colluders) else None
            )
    return None


def check_sealed(task: ParticipantTask, charge: SharedUpdate, output: Output) -> Problem | None:
    """Refuse an output unless it consists of integers in the unit of the charged share, with seeds
    for two key holders. Nobody can see whether the masks are there. Raises OSError, ValueError."""
    receipt = Receipt.from_json(output.receipt)
    is_signed = receipt.signature is not None and receipt.roster == task.roster
    is_sealed = len(receipt.seeds or ()) == 2 and receipt.bound == charge.share.bound
    return None if is_signed and is_sealed and _has_only_integers(output) else NOT_SEALED


def _has_only_integers(output: Output) -> bool:
    with output.open(UPDATE_FILE) as file:
        size = int.from_bytes(file.read(8), "little")
        if size > min(_HEADER_LIMIT, os.fstat(file.fileno()).st_size):
            return False
        try:
            header = json.loads(file.read(size))
            return all(header[name]["dtype"] == "I32" for name in header.keys() - {"__metadata__"})
        except ValueError, TypeError, KeyError, AttributeError, RecursionError:
            return False


def _plan_under_roster(task: ParticipantTask, part: Location, copy: Ledger) -> SharedUpdate | None:
    """The entry that a task must make under the roster that it has left, if that is genuine."""
    try:
        text = nofollow.read_text(part.root, copy.folder / ROSTER_FILE, _ROSTER_LIMIT)
    except FileNotFoundError, PermissionError, nofollow.NotRegular, ValueError:
        return None
    terms = roster_terms.read_terms(text.encode(), task.roster or "")
    if terms is None or terms.colluders is None or len(terms.holders) != 2:
        return None
    return _plan_update(task, terms.minimum, terms.colluders)


def _plan_update(task: ParticipantTask, minimum: int, colluders: int) -> SharedUpdate | None:
    """The entry that a task must make, or None if no trainer would accept the task."""
    if task.budget is None or task.shared_noise is None or task.roster is None:
        return None
    try:
        share = shares.compute_share(task.budget, task.shared_noise["rate"], minimum, colluders)
        return ledger_shared.build_update(task, share)
    except ValueError, TypeError, KeyError:
        return None


def _list_updates(ledgers: Iterable[Ledger]) -> list[SharedUpdate]:
    return [update for known in ledgers for part in known.site for update in part.shared]
