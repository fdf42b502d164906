"""Log lines that fedtrain writes from within the user's script."""

import sys


def log(line: str) -> None:
    """Write one line to standard error, with the prefix "fedtrain: "."""
    print(f"fedtrain: {line}", file=sys.stderr, flush=True)
