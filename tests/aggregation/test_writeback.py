"""The aggregator flushes large files while it writes them, and frees the pages of the old ones."""

import errno
import os
import threading
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from fedtrain.aggregation.reduce.stream import ReducePass
from fedtrain.aggregation.storage import early_flush
from fedtrain.contract import MODEL_FILE, SERVER_FILE
from fedtrain.files import page_cache
from tests.support.aggregation.patches import PatchedTraining, hash_files, read_model

pytestmark = pytest.mark.processes


def force_early_flush(monkeypatch: pytest.MonkeyPatch, error: OSError | None = None) -> None:
    """Hold the pass until the first early fsync, which alone fails with `error`, as on Linux."""
    flushed, fsync, process = threading.Event(), os.fsync, ReducePass.process

    def flush(fd: int) -> None:
        if threading.current_thread() is not threading.main_thread() and not flushed.is_set():
            flushed.set()
            if error is not None:
                raise error
        fsync(fd)

    def process_after_flush(*arguments: Any) -> None:
        assert flushed.wait(20)
        process(*arguments)

    monkeypatch.setattr(early_flush, "MIN_BYTES", 0)
    monkeypatch.setattr(early_flush, "INTERVAL", 0.001)
    monkeypatch.setattr(os, "fsync", flush)
    monkeypatch.setattr(ReducePass, "process", process_after_flush)


def test_early_flushes_change_no_byte(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    late, early = PatchedTraining(tmp_path / "late"), PatchedTraining(tmp_path / "early")
    late.run_round()
    force_early_flush(monkeypatch)
    early.run_round()
    assert hash_files(early.root / "global") == hash_files(late.root / "global")


def test_nothing_is_published_after_a_failed_early_flush(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    training = PatchedTraining(tmp_path)
    task, before = training.prepare_round(), hash_files(tmp_path / "global")
    force_early_flush(monkeypatch, OSError(errno.EIO, "the disk failed"))
    with pytest.raises(OSError, match="the disk failed"):
        training.aggregate(task)
    assert hash_files(tmp_path / "global") == before


def test_a_round_with_a_patch_drops_the_old_model_and_state_from_the_page_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    training, dropped = PatchedTraining(tmp_path, kinds={}), Counter[int]()
    training.run_round()
    old = [training.folder / name for name in (MODEL_FILE, SERVER_FILE)]

    def evict(fd: int, _offset: int, length: int) -> None:
        assert length > 0, "0 would drop the rest of the file, which is yet to be read"
        dropped[os.fstat(fd).st_ino] += length

    monkeypatch.setattr(page_cache, "evict", evict)
    training.run_round()
    for file in old:
        assert dropped[file.stat().st_ino] == sum(one.nbytes for one in read_model(file).values())
