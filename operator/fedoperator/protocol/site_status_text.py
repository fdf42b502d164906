"""Writes and reads the texts in which released gateways store facts in a site's status."""

from collections.abc import Iterable

from fedoperator.api.site import SiteTraining


def format_activity(tasks: Iterable[tuple[str, int, str]]) -> str:
    """`SiteTraining.activity`, from the role, round and state of each unfinished task."""
    return ", ".join(sorted({f"{role} {number}: {state}" for role, number, state in tasks}))


def is_awaiting_consent(training: SiteTraining) -> bool:
    """Whether the site has a single task of the training, for which it lacks consent."""
    return training.activity.partition(": ")[2] == "ConsentMissing"


def has_site_name(message: str, site: str) -> bool:
    """Whether a message about a site begins with its name, as most do if it is away."""
    return message.startswith((f"{site} ", f"{site}'s "))
