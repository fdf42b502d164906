"""Runs fedtrain's commands as a user would, and counts their CPU time."""

import os
import resource
import subprocess
import sys
from pathlib import Path

_TIMEOUT = 6 * 3600


def call_fedtrain(*words: object, capture: bool = False, checkout: Path | None = None) -> str:
    """Run a command, and return its standard output if `capture`, or else let it print.

    Args:
        checkout: The source of another version of fedtrain.
    """
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words)]
    output = subprocess.PIPE if capture else None
    env = dict(os.environ)
    if checkout is not None:
        env["PYTHONPATH"] = f"{checkout / 'operator'}{os.pathsep}{checkout / 'trainer'}"
    ended = subprocess.run(
        command, stdout=output, encoding="utf-8", check=True, timeout=_TIMEOUT, env=env
    )
    return ended.stdout or ""


def count_seconds() -> float:
    """The CPU time of all commands that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
