"""Says what a site's privacy ledgers have spent, and what they lack."""

from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.api.consent_status import LEDGERS_LIMIT
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.ledger import location, logged_spending, spent
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy.ledger import LedgerError

_NOT_COMPARED = "No work starts, because a ledger or the audit log cannot be read."


def describe(folder: RunDir) -> dict[str, str]:
    """What each of the site's ledgers has spent, by the ledger's name."""
    try:
        places = location.list_ledgers(folder.root)[:LEDGERS_LIMIT]
    except OSError as error:
        return {DEFAULT_LEDGER: _explain_unreadable(error)}
    found = {place.name: _describe_ledger(place) for place in places}
    try:
        losses = logged_spending.find_losses(folder.root)
    except LedgerError, OSError:
        return {name: f"{text} {_NOT_COMPARED}"[:2000] for name, text in found.items()}
    found |= {name: loss.summarize() for name, loss in losses.items()}
    return dict(list(found.items())[:LEDGERS_LIMIT])


def _describe_ledger(place: Location) -> str:
    try:
        known = spent.read_spent(place)
    except (LedgerError, OSError) as error:
        return _explain_unreadable(error)
    if known is None:
        return "There is no ledger here, so a training would begin a new one, without a limit."
    text = ("The ledger is new. " if known.is_new else "") + known.summary()
    if known.owner_limits:
        text += " A task without a budget also needs `fedtrain privacy allow`."
    return text


def _explain_unreadable(error: Exception) -> str:
    return f"The ledger cannot be read: {error}"[:2000]
