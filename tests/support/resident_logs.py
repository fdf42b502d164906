"""Builds the logs of resident pods."""

from fedtrain.contract import LogMark, Role


def mark(role: str, number: int, attempt: int = 1, *, failed: bool = False) -> str:
    return LogMark(Role(role), number, attempt, failed).format() + "\n"


def tasks(*names: str) -> str:
    """A resident pod's log of tasks such as "train 3", each of which prints its name."""
    return "".join(f"{mark(name.split()[0], int(name.split()[1]))}{name}\n" for name in names)
