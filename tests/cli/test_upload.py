"""The two ends of an upload, with the pod's end as a process of this machine."""

import os
import random
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from fedoperator.client.volumes import receiver, upload
from fedoperator.client.volumes.pod_exec import ExecStream
from fedoperator.common.errors import UsageError
from fedtrain.files import base_model
from fedtrain.privacy import ledger
from tests.support.claim_folders import execute_here, read_files, write_files
from tests.support.failing_disk import fail_to_inspect, fail_to_list

LARGE = 3 * receiver.WINDOW + 5


def ignore(done: int, total: int) -> None:
    pass


def send(folder: Path, claim: Path, report: upload.Report = ignore) -> int:
    claim.mkdir(exist_ok=True)
    with upload.compare(execute_here, str(claim), upload.scan_folder(folder, ignore)) as transfer:
        return transfer.send(report)


def interrupt(folder: Path, claim: Path, after: int) -> None:
    def report(done: int, _: int) -> None:
        if done >= after:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        send(folder, claim, report)


@pytest.fixture
def large(tmp_path: Path) -> Path:
    files = {"a": b"first", "b/large": random.Random(0).randbytes(LARGE), "c": b"last"}
    return write_files(tmp_path / "folder", files)


def test_a_snapshot_arrives_without_links_and_has_the_digest_of_a_base_model(tmp_path) -> None:
    files = {"empty": b"", "1_Pooling/ü $(x)\n.json": b"{}", ".hidden": b"h", "run": b"#!"}
    folder, claim = write_files(tmp_path / "snapshot", files | {".git/pack": b"x"}), tmp_path / "c"
    write_files(folder, {".cache/huggingface/download/run.metadata": b"when it was downloaded"})
    write_files(tmp_path, {"blobs/1": b"weights", "c/lost+found/1": b"kept"})
    (folder / "model").symlink_to("../blobs/1")
    (folder / "run").chmod(0o700)
    (folder / "no files").mkdir()
    send(folder, claim)
    assert read_files(claim) == files | {"model": b"weights", "lost+found/1": b"kept"}
    assert not (claim / "model").is_symlink()
    assert (claim / "no files").is_dir()
    assert (claim / "run").stat().st_mode & 0o777 == 0o775
    assert upload.scan_folder(folder, ignore).digest == base_model.compute_digest(folder)
    assert send(folder, claim) == 0


@pytest.mark.thorough
@pytest.mark.parametrize("after", [1, receiver.WINDOW, LARGE])
def test_a_killed_upload_shows_no_file_and_continues_where_it_was(large, tmp_path, after) -> None:
    claim = tmp_path / "claim"
    interrupt(large, claim, after)
    assert os.listdir(claim) == [receiver.STAGING]
    assert send(large, claim) < LARGE - after + 3 * receiver.CHUNK
    assert read_files(claim) == read_files(large)


def measure_peaks(folder: Path, size: int) -> list[int]:
    """The most bytes that the pod and the command allocate to upload a file of this size."""
    os.truncate(write_files(folder / "folder", {"large": b""}) / "large", size)
    (claim := folder / "claim").mkdir()
    peaks = []

    @contextmanager
    def execute(command: Sequence[str]) -> Iterator[ExecStream]:
        python, flag, source, root = command
        source += "; import tracemalloc; print(tracemalloc.get_traced_memory()[1], flush=True)"
        with execute_here([python, "-X", "tracemalloc", flag, source, root]) as stream:
            yield stream
            peaks.append(int(stream.finish()))

    tracemalloc.start()
    try:
        found = upload.scan_folder(folder / "folder", ignore)
        with upload.compare(execute, str(claim), found) as transfer:
            assert transfer.send(ignore) == size
        return [*peaks, tracemalloc.get_traced_memory()[1]]
    finally:
        tracemalloc.stop()


@pytest.mark.release
@pytest.mark.thorough
def test_ten_times_the_bytes_need_no_more_memory_at_either_end(tmp_path: Path) -> None:
    size = receiver.WINDOW
    few, many = (measure_peaks(tmp_path / str(times), times * size) for times in (1, 10))
    for before, after in zip(few, many, strict=True):
        assert after < before + size / 4


@pytest.mark.thorough
def test_bytes_that_were_damaged_meanwhile_are_never_published(large, tmp_path) -> None:
    claim = tmp_path / "claim"
    interrupt(large, claim, receiver.WINDOW)
    max((claim / receiver.STAGING).iterdir(), key=os.path.getsize).write_bytes(bytes(100))
    with pytest.raises(UsageError, match="'b/large' has arrived with another digest"):
        send(large, claim)
    assert os.listdir(claim) == [receiver.STAGING]
    send(large, claim)
    assert read_files(claim) == read_files(large)


@pytest.mark.thorough
@pytest.mark.parametrize("content", [b"LAST", b"longer", b""])
def test_a_file_that_changes_during_the_upload_is_refused(large, tmp_path, content) -> None:
    with pytest.raises(UsageError, match="change"):
        send(large, tmp_path / "claim", lambda *_: (large / "c").write_bytes(content))
    assert os.listdir(tmp_path / "claim") == [receiver.STAGING]


def test_other_content_stays_until_all_new_files_are_there(large, tmp_path) -> None:
    old = {"a": b"FIRST", "b": b"no folder", "c/d": b"no file", "e": b"more"}
    claim = write_files(tmp_path / "claim", old)
    (claim / "link").symlink_to(large)
    with upload.compare(execute_here, str(claim), upload.scan_folder(large, ignore)) as transfer:
        assert transfer.other == ["a", "b", "c", "e", "link"]
    assert read_files(claim) == old
    interrupt(large, claim, receiver.WINDOW)
    assert read_files(claim).items() > old.items()
    send(large, claim)
    assert read_files(claim) == read_files(large) != {}


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda path: path.symlink_to("nowhere"), "broken link"),
        (lambda path: path.symlink_to(".."), "links to a folder that contains it"),
        (os.mkfifo, "special file"),
        (lambda path: ledger.set_limit(path, 3, 1e-5), "privacy ledger"),
    ],
)
def test_what_cannot_be_uploaded_is_named(tmp_path, spoil: Callable, message: str) -> None:
    spoil(tmp_path / "odd")
    with pytest.raises(UsageError, match=f"odd .*{message}"):
        upload.scan_folder(tmp_path, ignore)


@pytest.mark.promise
def test_a_claim_with_a_ledger_is_never_written(tmp_path: Path) -> None:
    ledger.set_limit(tmp_path / "claim", 3, 1e-5)
    with pytest.raises(UsageError, match="privacy ledger"):
        send(write_files(tmp_path / "folder", {"a": b"1"}), tmp_path / "claim")
    assert ledger.read(tmp_path / "claim").own_limit.epsilon == 3


@pytest.mark.promise
def test_a_ledger_on_a_failing_share_is_not_overlooked(tmp_path, monkeypatch):
    ledger.set_limit(tmp_path, 3, 1e-5)
    fail_to_inspect(monkeypatch, tmp_path / ledger.FOLDER)
    fail_to_list(monkeypatch, tmp_path / ledger.FOLDER)
    with pytest.raises(OSError, match="Input/output error"):
        receiver.has_ledger(tmp_path)
