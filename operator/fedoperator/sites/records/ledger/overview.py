"""Says what a site's privacy ledgers have spent, and what they lack."""

import re
from collections.abc import Sequence

from fedoperator.api.consent import LEDGERS_LIMIT
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.ledger import location, logged_spending
from fedoperator.sites.records.ledger.location import Location
from fedtrain.contract.spending import PrivateTraining
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, LedgerError

LACKS_TRAININGS = "the site's privacy ledger lacks earlier trainings"
NO_BUDGET = "the data owner has set a privacy limit, and the task has no privacy budget"
_CHARGE = re.compile(
    r"`fedtrain privacy charge (\S+) --participant (\S+) --name (\S+) "
    r"--epsilon ([-+.e\d]+) --delta ([-+.e\d]+)( --shared-noise)? --folder "
)
_NOT_COMPARED = "No work starts, because a ledger or the audit log cannot be read."


def describe(folder: RunDir) -> dict[str, str]:
    """What each of the site's ledgers has spent, by the ledger's name."""
    found = {}
    for one in location.list_ledgers(folder.root)[:LEDGERS_LIMIT]:
        name = one.name
        try:
            known = read_whole(one)
        except (LedgerError, OSError) as error:
            found[name] = f"The ledger cannot be read: {error}"[:2000]
        else:
            found[name] = ("The ledger is new. " if known.is_new else "") + known.summary()
            if known.owner_limits:
                found[name] += " A task without a budget also needs `fedtrain privacy allow`."
    try:
        losses = logged_spending.find_losses(folder.root)
    except (LedgerError, OSError):
        return {name: f"{text} {_NOT_COMPARED}"[:2000] for name, text in found.items()}
    found |= {name: loss.summarize() for name, loss in losses.items()}
    return dict(list(found.items())[:LEDGERS_LIMIT])


def read_missing(refusals: Sequence[str]) -> tuple[PrivateTraining, str] | None:
    """The training and participant that `check_start` has asked the owner to charge, according to
    a consent's status. Other refusals may quote the coordinator, so they are not searched."""
    if list(refusals[-2:-1]) != [LACKS_TRAININGS] or not (found := _CHARGE.search(refusals[-1])):
        return None
    uid, participant, name, epsilon, delta, shared = found.groups()
    training = PrivateTraining(
        name=name,
        uid=uid,
        epsilon=float(epsilon),
        delta=float(delta),
        shares_noise=bool(shared),
        accepted={},
    )
    return training, participant


def read_whole(whole: Location) -> Ledger:
    """Read a ledger, after marking it as a site's, so that all its parts count together."""
    ledger.mark_site(whole.folder)
    return ledger.read(whole.folder)
