"""What another node has published is found, although this node remembers it as missing."""

import builtins
import errno
import os
from pathlib import Path

import pytest

from fedtrain.checkpoint import missing_state
from fedtrain.checkpoint.round_state import STATE_FILE, RoundState
from fedtrain.files import publication


@pytest.fixture(params=["nfs", "smb"])
def folder(request, tmp_path, monkeypatch) -> Path:
    """A published folder that seems missing until its parent is opened (NFS) or listed (SMB)."""
    published = tmp_path / "1-1"
    with publication.Publication(published, STATE_FILE) as new:
        new.commit("first")
    is_cached = True

    def intercept(module, name, *, refreshes=False):
        real = getattr(module, name)

        def call(path, *args, **options):
            nonlocal is_cached
            if is_cached and str(path).startswith(str(published)):
                raise FileNotFoundError(errno.ENOENT, "not found", str(path))
            if refreshes and path == tmp_path:
                is_cached = False
            return real(path, *args, **options)

        monkeypatch.setattr(module, name, call)

    intercept(builtins, "open")
    intercept(os, "stat")
    intercept(os, "lstat")
    intercept(os, "listdir", refreshes=True)
    intercept(os, "open", refreshes=request.param == "nfs")
    assert not published.exists()
    return published


def test_the_second_publisher_gets_the_first_receipt(folder):
    with publication.Publication(folder, STATE_FILE) as new:
        assert new.commit("second") == "first"


def test_an_accepted_state_is_not_taken_for_lost(folder):
    state = RoundState(folder=folder.parent, task=None, accepted=(1, 1), persistent=True)
    assert not state.is_missing


def test_an_empty_state_leaves_another_nodes_state_alone(folder):
    missing_state.write_empty(folder)
    assert (folder / STATE_FILE).read_text() == "first"


def test_the_folder_of_a_dead_process_is_removed(folder):
    publication.remove(folder)
    assert not os.listdir(folder.parent)
