"""Keeps the agent's own record of the sets of updates that the site's key holders have opened.

Two openings of one round would reveal the difference of the two sums. A key holder refuses that by
a record on its scratch volume, but that is empty again if the owner names another claim, or wipes
or restores the old one. So the agent also lets only one set of each round leave the site.
If it notices that its own folder was restored, it lets none leave in the trainings that it knows.
"""

from collections.abc import Iterator
from pathlib import Path

from fedoperator.protocol.listing import Listing
from fedoperator.rounds.observed import KEY_HOLDER_RESTORED, Problem
from fedoperator.sites.agent.consent.base import ConsentStore
from fedoperator.sites.records import restores
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file, sync_folder
from fedtrain.contract import ParticipantTask, Receipt, Role

FOLDER = "opened"
SET_CHANGED = "SetChanged"
RESTORED = Problem(
    reason=KEY_HOLDER_RESTORED,
    message="the site was restored from a backup, so it opens no more sums of this training; if "
    "too few key holders remain, the coordinator must run `fedtrain site invite --replace`",
)


def record_opening(root: Path, task: ParticipantTask, receipt: str) -> Problem | None:
    """Record the set of an opening that is about to leave, or return why it must not.

    Raises OSError, and ValueError for an invalid receipt.
    """
    if task.role is not Role.OPEN:
        return None
    if restores.is_closed(root, task.uid):
        return RESTORED
    digest = str(Receipt.from_json(receipt).base)
    path = root / FOLDER / f"{task.uid}-{task.round}"
    if not file_status.exists(path):
        path.parent.mkdir(exist_ok=True)
        sync_folder(root)
        replace_file(path, digest, durable=True)
    elif path.read_text() != digest:
        message = (
            "the site has already opened a different set in this round, which the key holder's "
            "scratch no longer shows; nothing was sent"
        )
        return Problem(reason=SET_CHANGED, message=message)
    return None


def close_after_restore(root: Path, listing: Listing, consents: ConsentStore) -> dict[str, str]:
    """Close the known trainings if a restore was just noticed. Returns the names, by uid, of the
    closed ones that still count on this site as a key holder. Raises OSError."""
    closed = restores.close_trainings(root, lambda: _list_known(listing, consents))
    held = {}
    for uid, notice in (listing.trainings or {}).items():
        if not notice.is_finished and set(notice.key_holders) & set(notice.participants):
            held[uid] = notice.name
    for task in listing.tasks.values():
        if task.offer and task.offer.task.role is Role.OPEN and not task.is_finished:
            held[task.offer.task.uid] = task.offer.task.training
    return {uid: name for uid, name in held.items() if uid in closed}


def _list_known(listing: Listing, consents: ConsentStore) -> Iterator[str]:
    """The uids of all trainings, because only the coordinator says which have key holders."""
    yield from listing.trainings or ()
    for task in (*listing.tasks.values(), *listing.requests.values()):
        if task.offer is not None:
            yield task.offer.task.uid
    for consent in filter(None, consents.read_all().values()):
        for terms in (consent.spec.allow, consent.status.asked):
            if terms is not None:
                yield terms.training
