"""What `fedtrain privacy` prints about a ledger."""

import dataclasses
import math
from collections.abc import Iterator
from pathlib import Path

from fedoperator.common.formatting import format_ranges, pluralize
from fedoperator.sites.records.ledger import charged_data, location, spending
from fedoperator.sites.records.results.history import History
from fedtrain.common import file_status
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, LedgerLine, SharedUpdate, gaps
from fedtrain.privacy.ledger.files import find_account

HEADERS = ("training", "uid", "rounds", "attempts", "people", "epsilon", "budget", "delta")


def to_json(known: Ledger) -> dict[str, object]:
    """The entries of the whole site, and the smallest limit of its owner."""
    document: dict[str, object] = {
        kind: [dataclasses.asdict(entry) for one in known.site for entry in getattr(one, kind)]
        for kind in ("lines", "shared", "counts", "unbounded")
    }
    document["predictable_noise"] = [
        dataclasses.asdict(line.key) for one in known.site for line in one.predictable_lines
    ]
    if (limit := known.limit) is not None:
        totals = known.totals(limit.delta)
        unsealed = None if totals.unsealed == math.inf else totals.unsealed
        document["totals"] = {"sealed": totals.sealed, "unsealed": unsealed, "delta": limit.delta}
    limits = known.owner_limits
    return {**document, "own_limit": dataclasses.asdict(limits[0]) if limits else None}


def list_rows(known: Ledger, site: tuple[Ledger, ...]) -> Iterator[tuple[object, ...]]:
    """A row for each training in one folder of the site."""
    firsts: list[LedgerLine | SharedUpdate | ledger.PatientCount] = [*known.updates, *known.counts]
    predictable = {line.uid for line in known.predictable_lines}
    for uid in dict.fromkeys(entry.uid for entry in firsts):
        remark = " (shared noise)" if known.shared_of(uid) else ""
        remark += " (predictable noise)" if uid in predictable else ""
        lines = [update for update in known.updates if update.uid == uid]
        first = next(entry for entry in firsts if entry.uid == uid)
        rounds = sorted({line.round for line in lines})
        details = (
            f"{format_ranges(rounds)} of {lines[0].rounds}" if lines else "none",
            len(lines),
            "-" if isinstance(first, SharedUpdate) else first.patients,
        )
        yield (
            first.training,
            uid,
            *(("all (lost)", "-", "-") if gaps.is_whole_budget(uid) else details),
            ledger.format_epsilon(known.epsilon(first.delta, uid)) + remark,
            f"{first.epsilon:g}",
            f"{first.delta:g}",
        )
    for entry in known.unbounded:
        # The owner's permission has no name, and may be in another folder than the work.
        same = [other for one in site for other in one.unbounded if other.uid == entry.uid]
        if not entry.training and any(other.training for other in same):
            continue
        budget = "none, allowed" if any(other.allowed for other in same) else "none"
        yield (entry.training or "-", entry.uid, "-", "-", "-", "unbounded", budget, "-")


def describe_shared(known: Ledger) -> Iterator[str]:
    """What each training with shared noise has added to the two totals."""
    for first in {update.uid: update for one in known.site for update in one.shared}.values():
        if gaps.is_whole_budget(first.uid):  # its roster is unknown
            continue
        totals = known.totals(first.delta, first.uid)
        yield (
            f"{first.training} has spent epsilon {ledger.format_epsilon(totals.sealed)}, given one "
            f"honest key holder and at most {pluralize(first.colluders, 'colluding participant')}. "
            "Otherwise every attempt counts, with only your part of the noise, which gives "
            f"{totals.format_unsealed()}."
        )


def list_caveats(known: Ledger) -> Iterator[str]:
    """At a site, the trainings whose epsilon does not hold, by what their coordinator has said."""
    place = location.parse(known.folder.absolute())
    for uid, entry in (History(place.root).entries if place else {}).items():
        updates = [one for part in known.site for one in part.updates if one.uid == uid]
        shared = [one for one in updates if isinstance(one, SharedUpdate)]
        for sentence in spending.judge(shared, entry.exposure).explain() if updates else ():
            yield f"{entry.name}: {sentence}"


def describe_other_ledgers(place: location.Location | Path) -> Iterator[str]:
    """Name a site's other ledgers, so that one does not pass for all. Raises OSError."""
    if isinstance(place, Path):
        return
    linked = charged_data.list_linked(place)
    for other in location.list_ledgers(place.root):
        if other.name in linked:
            yield f"The total includes the ledger {other.name}, which has some of the same data."
        elif other.name != place.name and file_status.is_dir(other.shared_folder):
            yield f"The ledger {other.name} is counted separately; see `--ledger {other.name}`."


def summarize(known: Ledger) -> Iterator[str]:
    yield known.summary()
    if known.limit is not None and not known.owner_limits:
        yield "The limit is the first training's budget; change it with `fedtrain privacy limit`."
    shared = find_account(known.folder)  # its limit is the one that the summary has named
    for other in known.others:
        if other.own_limit is not None and other.folder != shared:
            yield f"The limit of {other.own_limit.epsilon:g} in {other.folder} also applies."
