"""Runs fedtrain's commands as a user would, and counts their CPU time."""

import resource
import subprocess
import sys

_TIMEOUT = 6 * 3600


def call_fedtrain(*words: object, capture: bool = False) -> str:
    """Run a command, and return its standard output if `capture`, or else let it print."""
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words)]
    output = subprocess.PIPE if capture else None
    ended = subprocess.run(command, stdout=output, encoding="utf-8", check=True, timeout=_TIMEOUT)
    return ended.stdout or ""


def count_seconds() -> float:
    """The CPU time of all commands that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
