"""The values that say how a request differs from the owner's last consent."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Change:
    """One difference. Its texts have only printable characters, but are not escaped for HTML.

    Args:
        topic: The label of the request's row that it concerns.
        text: A whole sentence.
        is_weaker: Whether the data would be protected less. Such a text quotes no free text of the
            coordinator.
        diff: The lines of a unified diff, without the names of the files.
        note: Why there is no diff, or that it is not complete.
    """

    topic: str
    text: str
    is_weaker: bool = False
    diff: tuple[str, ...] = ()
    note: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """All differences from the consent named `since`, with weaker protection first."""

    since: str
    headline: str
    items: tuple[Change, ...]
