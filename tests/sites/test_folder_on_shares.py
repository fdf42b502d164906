"""A site's folder works on NFS and SMB."""

import errno
import os
import stat

import pytest

from fedoperator.common.errors import UsageError
from fedoperator.common.files import write_atomic
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import nofollow, storage
from fedoperator.sites.records.audit import log
from fedtrain.common import atomic
from tests.support.share_imitation import keep_target_open, restrict_locks


def test_a_running_agent_is_not_taken_for_dead(tmp_path, monkeypatch):
    restrict_locks(monkeypatch)
    folder = RunDir(tmp_path)
    with folder.lock():
        assert folder.is_locked
        with pytest.raises(UsageError, match="is using"), folder.lock():
            pass
    assert not folder.is_locked


@pytest.mark.parametrize("read", [log.read_entries, log.read_backwards])
def test_the_audit_log_is_read_again_after_a_writers_lock(tmp_path, monkeypatch, read):
    log.append(tmp_path, "trial", {"text": "long " * 10_000})
    real = os.pread

    def refuse_once(*_):
        monkeypatch.setattr(os, "pread", real)
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(os, "pread", refuse_once)
    assert len(list(read(tmp_path))) == 1
    assert os.pread is real


@pytest.mark.promise
def test_a_squashed_kubelet_reaches_a_mount_and_can_read_nothing(tmp_path):
    (tmp_path / "copies/task/ledger").mkdir(parents=True)
    (tmp_path / "copies/task/record").touch()
    (tmp_path / "copies").chmod(0o770)
    storage.admit_kubelet(RunDir(tmp_path), "copies/task/ledger")
    rights = {path.name: path.stat().st_mode & stat.S_IRWXO for path in tmp_path.rglob("*")}
    assert rights == {"copies": stat.S_IXOTH, "task": stat.S_IXOTH, "ledger": 0, "record": 0}
    (tmp_path / "link").symlink_to("copies/task/ledger")
    with pytest.raises(nofollow.NotRegular):
        storage.admit_kubelet(RunDir(tmp_path), "link/part")


@pytest.mark.parametrize("write", [write_atomic, atomic.replace_file])
def test_a_file_that_is_being_read_is_replaced_and_not_lost(tmp_path, monkeypatch, write):
    write(tmp_path / "record", "old")
    keep_target_open(monkeypatch, "record", times=2)
    write(tmp_path / "record", "new")
    assert (tmp_path / "record").read_text() == "new"
