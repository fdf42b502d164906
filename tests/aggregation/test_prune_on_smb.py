"""Pruning ends at once although an SMB share lists names that are gone."""

import contextlib
import itertools
import os
from types import SimpleNamespace

import pytest

from fedtrain.aggregation.storage import safe_remove


class CachedListings:
    """Like Linux's SMB client, which repeats a folder's first listing until it is closed."""

    def __init__(self, patch):
        self._listed, self._close = {}, os.close
        patch.setattr(os, "close", self._forget)

    def _forget(self, folder):
        self._listed.pop(folder, None)
        self._close(folder)

    def __call__(self, folder):
        return self._listed.setdefault(folder, os.listdir(folder))


def list_pending_deletion(_):
    """Like an SMB server, which lists a deleted file until its last reader has closed it."""
    return lambda folder: [*os.listdir(folder), "deleted"]


@pytest.mark.parametrize("imitate", [CachedListings, list_pending_deletion])
def test_a_nested_folder_is_removed_in_a_few_passes(tmp_path, imitate):
    (tmp_path / "old/a/b/c").mkdir(parents=True)
    (tmp_path / "old/a/b/c/file").touch()
    with pytest.MonkeyPatch.context() as patch, safe_remove.open_folder(tmp_path) as parent:
        list_names, listings = imitate(patch), itertools.count()

        def scandir(folder):
            assert next(listings) < 20, "the removal spins"
            return contextlib.nullcontext([SimpleNamespace(name=n) for n in list_names(folder)])

        patch.setattr(os, "scandir", scandir)
        safe_remove.remove("old", parent, float("inf"))
    assert not list(tmp_path.iterdir())
