"""Which data each of a site's ledgers was charged for, so that no other name escapes its limit.

The audit log says which data a training has read, and the ledger whether that cost anything. Data
is named by the absolute path of its folder, or by `pvc/NAME` for a claim, which is mounted whole.
"""

import contextlib
import os
from dataclasses import replace
from pathlib import Path, PurePath

from fedoperator.api.consent import DEFAULT_LEDGER, ConsentSpec
from fedoperator.api.consent_status import RequestContext
from fedoperator.common.errors import FieldError
from fedoperator.sites.records import account
from fedoperator.sites.records.consent import request_text
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.folder import ConsentFolder
from fedoperator.sites.records.ledger import location, logged_spending
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, members


def name_data(claim: str | None, folder: str | None, scripts: str | Path | None) -> str | None:
    """The name of a claim, or else of a folder, whose path may be relative to `scripts`."""
    if claim is not None:
        return f"pvc/{claim}"
    return os.path.realpath(Path(scripts or "", folder)) if folder else None


def find_data(consent: Consent, spec: ConsentSpec) -> str | None:
    """The name of the data that `spec` gives to the consent's training."""
    claim = spec.give.data.claim_name if spec.give.data else None
    scripts = consent.status.known_context.scripts_folder
    return name_data(claim, request_text.find_data_folder(consent, spec), scripts)


def explain_conflict(root: Path, name: str | None, data: str | None) -> str | None:
    """Why `data` may not be trained on under the ledger `name`. Raises LedgerError and OSError."""
    name = name or DEFAULT_LEDGER
    if data is None or {one.name for one in location.list_ledgers(root)} == {name}:
        return None
    charged, wanted = _list_charged(root), _follow_links(data)
    own = charged.pop(name, set())
    for other, paths in sorted(charged.items()):
        for common in _intersect(wanted, paths):
            if not _is_within(common, own):
                return (
                    f"the ledger {other} already counts the people in {common}, so the ledger "
                    f"{name} would let them exceed your limit; choose the ledger {other}, or the "
                    "data of other people"
                )
    return None


def check_answer(root: Path, consent: Consent, spec: ConsentSpec) -> None:
    """Raise FieldError if an owner's answer has such a conflict."""
    if spec.allow is None or spec.allow.budget is None or spec.allow.only_evaluates:
        return
    try:
        conflict = explain_conflict(root, spec.give.ledger, find_data(consent, spec))
    except ledger.LedgerError, OSError:
        return  # the agent reports that, and starts nothing
    if conflict is not None:
        raise FieldError("ledger", conflict)


def list_linked(place: Location) -> list[str]:
    """The other ledgers that were charged for the same data. Raises LedgerError and OSError."""
    if len(location.list_ledgers(place.root)) == 1:
        return []
    charged = _list_charged(place.root)
    own = charged.pop(place.name, set())
    return sorted(other for other, paths in charged.items() if _intersect(own, paths))


def read_linked(place: Location, uid: str | None = None) -> list[Ledger]:
    """The parts of those ledgers, as they count towards the limit of `place`.

    A training `uid` that has planned its noise without them gets none, so that it can finish.
    """
    if not (names := list_linked(place)):
        return []
    begun = {one.uid for part in ledger.read(place.folder).site for one in part.updates}
    if uid in begun and not logged_spending.read_log(place.root).counts_linked.get(uid):
        return []
    return [
        members.rename(part, name, place.shared_folder / members.name_part(name, part.folder.name))
        for name in names
        for part in ledger.read(Location(place.root, name).folder).site
    ]


def add_linked(known: Ledger, place: Location, uid: str | None = None) -> Ledger:
    """`known`, which was read at `place`, with the result of `read_linked`."""
    return replace(known, others=(*known.others, *read_linked(place, uid)))


def _list_charged(site: Path) -> dict[str, set[PurePath]]:
    charged: dict[str, set[PurePath]] = {}
    for root in account.list_sharing(site):
        for use in logged_spending.read_log(root).list_uses():
            parts = ledger.read(Location(root, use.ledger).folder).site
            uids = {one.uid for part in parts for one in (*part.counts, *part.updates)}
            if use.uid in uids and (data := _complete(root, use)):
                charged.setdefault(use.ledger, set()).update(_follow_links(data))
    return charged


def _complete(root: Path, use: logged_spending.DataUse) -> str | None:
    """A logged consent lacks the agent's own folders, which only the consent's file has."""
    if use.data and (os.path.isabs(use.data) or use.data.startswith("pvc/")):
        return use.data
    consent = ConsentFolder(root / "consents").read_all().get(use.consent)
    context = (consent and consent.status.context) or RequestContext()
    return name_data(None, use.data or context.data_folder, context.scripts_folder)


def _follow_links(data: str) -> set[PurePath]:
    """The data itself, and whatever the links at the top of its folder lead to."""
    if not os.path.isabs(data):
        return {PurePath(data)}
    paths = [data]
    # A folder that is gone, or closed to this user, is still known by its path.
    with contextlib.suppress(OSError), os.scandir(data) as entries:
        paths += [entry.path for entry in entries if entry.is_symlink()]
    return {PurePath(os.path.realpath(path)) for path in paths}


def _intersect(first: set[PurePath], second: set[PurePath]) -> list[PurePath]:
    """The paths that are within both."""
    both = first | second
    return sorted(path for path in both if _is_within(path, first) and _is_within(path, second))


def _is_within(path: PurePath, folders: set[PurePath]) -> bool:
    return not folders.isdisjoint([path, *path.parents])
