"""Runs the SDK's programs."""

import subprocess
import sys

from fedoperator.common.errors import UsageError


def run(program: str, *arguments: str) -> int:
    """Run an SDK module, which the operator must not import, and return its exit code."""
    if any("\0" in argument for argument in arguments):
        raise UsageError("the path contains a NUL byte; use another path")
    return subprocess.run([sys.executable, "-P", "-m", program, *arguments]).returncode
