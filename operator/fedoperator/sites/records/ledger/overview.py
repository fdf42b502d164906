"""Says what a site's privacy ledgers have spent, and what they lack."""

from fedoperator.api.consent_status import LEDGERS_LIMIT
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.ledger import location, logged_spending
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, LedgerError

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


def read_whole(whole: Location) -> Ledger:
    """Read a ledger, after marking it as a site's, so that all its parts count together."""
    ledger.mark_site(whole.folder)
    return ledger.read(whole.folder)
