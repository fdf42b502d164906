"""Gets the code of a released version from the repository's history."""

import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.support.docs import ROOT


def unpack_release(commit: str, folder: Path) -> str:
    """Write the commit's code to `folder`, and return its PYTHONPATH."""
    archive = folder.with_suffix(".tar")
    words = ["git", "archive", f"--output={archive}", commit, "operator", "trainer"]
    if subprocess.run(words, cwd=ROOT, capture_output=True).returncode:
        pytest.skip(f"this checkout does not have the commit {commit}")
    with tarfile.open(archive) as opened:
        opened.extraction_filter = getattr(tarfile, "data_filter", None)
        opened.extractall(folder)
    return os.pathsep.join(str(folder / name) for name in ("operator", "trainer"))
