"""Gets the code of a released version from the repository's history."""

import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.support.docs import ROOT

RELEASES = {
    1: "fbe87c5",
    2: "5cb97011",
    3: "216ec15e",
    4: "8316e6ec",
    5: "c4f6ccda",
    6: "a507ba2c",
    7: "900416c5",
    8: "86c4ab0e",
    9: "88aa1be9",
    10: "db2b464d",
    11: "89c20bc2",
    12: "4259a45d",
    13: "e0af23c9",
}
"""The commit that released each format of stored data."""
LATEST = RELEASES[max(RELEASES)]
OLDEST_PEER = RELEASES[10]
"""Version 0.9.0, the oldest whose agents and images are supported."""


def list_releases(since: int = 1) -> list[str]:
    """The commits of the format `since` and of all later ones."""
    return [commit for number, commit in RELEASES.items() if number >= since]


def unpack_release(commit: str, folder: Path, *others: str) -> str:
    """Write the commit's code and the paths `others` to `folder`, and return its PYTHONPATH."""
    archive = folder.with_suffix(".tar")
    _run_git(commit, "archive", f"--output={archive}", commit, "operator", "trainer", *others)
    with tarfile.open(archive) as opened:
        opened.extractall(folder)
    return os.pathsep.join(str(folder / name) for name in ("operator", "trainer"))


def search_release(commit: str, pattern: str, *paths: str) -> str:
    """The lines in the commit's `paths` that match an extended regular expression."""
    return _run_git(commit, "grep", "-hIE", pattern, commit, "--", *paths)


def _run_git(commit: str, *words: str) -> str:
    done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True)
    if done.returncode and done.stderr:  # A search without a match fails silently.
        pytest.skip(f"needs {commit}, which `git fetch --unshallow` gets: {done.stderr.strip()}")
    return done.stdout
