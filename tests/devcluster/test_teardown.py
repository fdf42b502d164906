"""`devcluster down` does not wait until the disk has deleted the cluster's files."""

import pathlib
import time

import pytest

from devcluster import teardown

pytestmark = [pytest.mark.system, pytest.mark.release]


def test_a_removed_folder_is_away_at_once_and_deleted_soon(tmp_path: pathlib.Path) -> None:
    state, left = tmp_path / "state", tmp_path / "state.removed-1"
    for folder in (state, left):
        folder.mkdir()
        (folder / "image").write_text("gigabytes")
    teardown._remove(state)
    assert not state.exists()
    until = time.monotonic() + 30
    while list(tmp_path.iterdir()):
        assert time.monotonic() < until, "what was moved away is not deleted"
        time.sleep(0.05)
