"""Log lines that fedtrain writes from within the user's script."""

import sys

PREFIX = "fedtrain: "
"""What tells fedtrain's lines from the script's own."""


def log(line: str) -> None:
    """Write one line to standard error, with the prefix "fedtrain: "."""
    # An unbuffered stream would write `end` separately, and another process could come between.
    print(f"{PREFIX}{line}\n", end="", file=sys.stderr, flush=True)
