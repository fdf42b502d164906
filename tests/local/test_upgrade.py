"""`fedtrain run` finishes a run that version 0.1.0 began and that was interrupted.

released.tar.gz holds the training file, the script, and the folder of `fedtrain run --out out` at
commit fbe87c5, without logs. Version 0.1.0 got a SIGINT when out/status.yaml said round 2 of 3.
"""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from fedtrain.verify import verify_model

pytestmark = pytest.mark.processes

RELEASED = Path(__file__).with_name("released.tar.gz")


@pytest.mark.stored
def test_a_run_that_was_begun_by_a_released_version_is_finished_with_its_digests(
    federation: Any,
) -> None:
    subprocess.run(["tar", "-xzf", RELEASED, "-C", federation.folder], check=True)
    before = federation.digest
    ended = federation.run()
    assert ended.returncode == 0, ended.stderr
    models = sorted((federation.out / "exchange").glob("*/global/*/*/manifest.json"))
    digests = [verify_model(manifest.parent) for manifest in models]
    assert len(digests) == 4
    assert all(part.startswith("sha256:") for digest in digests for part in digest.split("+"))
    assert (digests[1], digests[3]) == (before, federation.digest)
