"""Changes a site's privacy ledger from afar, by running `fedtrain privacy` where it is."""

import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from fedoperator.api.base import check_name
from fedoperator.common.errors import FieldError, UsageError
from fedoperator.owner.site import Site
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.ledger import logged_spending
from fedoperator.sites.records.ledger.location import Location

_COMMAND = ("-P", "-m", "fedoperator.cli", "privacy")


def set_limit(site: Site, entries: Iterable[log.Entry], typed: Mapping[str, str]) -> str:
    """Set the limit in a form with the fields of `forms.list_limit_fields`. Raises UsageError."""
    least = _parse_number(typed.get("limit-needed", ""))
    epsilon = _parse_number(typed.get("limit", ""))
    if not epsilon and (typed.get("limit", "").strip() or not least):
        raise FieldError("limit", "the limit must be a number above 0, such as 3 or 3.5")
    if epsilon < least:
        raise FieldError("limit", f"this training needs a limit of {least:g} or more")
    delta = _parse_number(typed.get("limit-delta", ""))
    name = typed.get("limit-ledger", "")
    if (chosen := logged_spending.find_chosen_limit(entries, name)) is not None:
        # The owner does not type a delta here, and may have lowered it since the page was read.
        delta = min(delta, chosen.delta)
    site.run_privacy(name, ["limit", str(epsilon), f"--delta={delta}"], site.identify(typed))
    return f"your privacy limit is epsilon {epsilon:.15g}"


def check_shown_limit(entries: Iterable[log.Entry], typed: Mapping[str, str]) -> None:
    """Raise FieldError if a request's form would raise a limit that it did not know of."""
    limit = logged_spending.find_chosen_limit(entries, typed.get("limit-ledger", ""))
    shown = _parse_number(typed.get("limit-shown", "")) or math.inf
    if limit is not None and limit.epsilon < min(shown, _parse_number(typed.get("limit", ""))):
        change = f"your limit was set to {limit.epsilon:.15g} since this page read it"
        raise FieldError("limit", f"{change}; answer again when the page shows that")


def build_arguments(root: Path, name: str, words: Sequence[str]) -> list[str]:
    """Python's arguments that run `fedtrain privacy WORDS` for a site's ledger `name`. Raises
    UsageError."""
    if check_name(name):
        raise UsageError(f"{name[:90]!r} is not the name of a ledger")
    folder = str(Location(root, name).old_folder)
    return [*_COMMAND, *words, folder if words[0] == "show" else f"--folder={folder}"]


def _parse_number(text: str) -> float:
    """A positive number, or else 0."""
    try:
        number = float(text)
    except ValueError:
        return 0.0
    return number if 0 < number < math.inf else 0.0
