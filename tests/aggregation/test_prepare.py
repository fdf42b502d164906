"""Tests of the prepare role: it creates a training's folders, and checks that pods can write into
them.
"""

import errno
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from fedtrain.aggregation.storage import prepare
from fedtrain.contract import HUB_FILE, PrepareTask
from fedtrain.errors import ExchangeError
from fedtrain.files import publication

NOBODY = 65532
TASK = PrepareTask(
    training="digits", uid="1a2b3c4d", round=0, attempt=1, participants=("north", "south")
)


def test_the_folders_are_made_for_the_group_whatever_the_umask(tmp_path: Path) -> None:
    root = tmp_path / "digits-1a2b3c4d"
    before = os.umask(0o077)
    try:
        prepare.prepare(TASK, root)
    finally:
        os.umask(before)
    folders = [path for path in root.rglob("*") if path.is_dir()]
    found = sorted(str(path.relative_to(root)) for path in folders)
    assert found == ["global", "global/0", "updates", "updates/north", "updates/south"]
    for folder in [root, *folders]:
        is_above_a_mount = folder in (root, root / "global", root / "updates")
        assert folder.stat().st_mode & 0o7777 == (0o2771 if is_above_a_mount else 0o2770)


def test_an_older_versions_folders_let_the_kubelet_pass_but_expose_nothing(tmp_path: Path) -> None:
    root = tmp_path / "digits-1a2b3c4d"
    for name in ("global/0", "updates/north", "base/.cache"):
        publication.make_folder(root / name)
    (root / "base/.cache").chmod(0o755)
    for file in (root / "notes.txt", tmp_path / "elsewhere"):
        file.touch()
        file.chmod(0o644)
    (root / "link").symlink_to(tmp_path / "elsewhere")
    prepare.prepare(TASK, root)
    rights = {path.name: path.stat().st_mode & 0o7 for path in [root, *root.rglob("*")]}
    assert rights.pop("link") == 4
    granted = {name: bits for name, bits in rights.items() if bits}
    assert granted == {root.name: 1, "global": 1, "updates": 1, "base": 1}


def test_a_second_preparation_keeps_existing_folders(tmp_path: Path) -> None:
    prepare.prepare(TASK, tmp_path)
    (tmp_path / "global/0/1").mkdir()
    prepare.prepare(TASK, tmp_path)
    assert (tmp_path / "global/0/1").is_dir()


def as_nobody(root: Path) -> str:
    """Create a training's folders and tokens as uid and gid 65532; return the text of the error, if
    any.
    """
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        text = "nothing was raised"
        try:
            if os.geteuid() == 0:
                os.setgroups([])
                os.setgid(NOBODY)
                os.setuid(NOBODY)
            prepare.prepare(TASK, root)
        except ExchangeError as error:
            text = f"{error.exit} {error.reason} {error}"
        finally:
            os.write(writing, text.encode())
            os._exit(0)
    os.close(writing)
    os.waitpid(pid, 0)
    with os.fdopen(reading) as pipe:
        return pipe.read()


@pytest.fixture
def claim() -> Iterator[Path]:
    """A folder for the exchange; it lies outside pytest's temporary folder, which other users may
    not enter.
    """
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o555)
        yield Path(folder)
        os.chmod(folder, 0o755)


def test_a_claim_that_cannot_be_written_is_refused_with_its_owner_and_mode(
    claim: Path,
) -> None:
    said = as_nobody(claim / "digits-1a2b3c4d")
    us = f"{NOBODY}:{NOBODY}" if os.geteuid() == 0 else f"{os.geteuid()}:{os.getegid()}"
    owner = f"{os.geteuid()}:{os.getegid()}"
    assert said.startswith("74 ExchangeNotWritable ")
    assert f"uid:gid {us} cannot write to {claim}/digits-1a2b3c4d" in said
    assert f"{claim} belongs to {owner} with mode dr-xr-xr-x" in said


@pytest.mark.system
def test_one_folder_with_another_owner_is_refused(claim: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can make folders that belong to others")
    os.chmod(claim, 0o777)
    root = claim / "digits-1a2b3c4d"
    prepare.prepare(TASK, root)
    for folder in [root, *root.rglob("*")]:
        os.chown(folder, NOBODY, NOBODY)
    os.chown(root / "updates/south", 0, 0)
    assert f"cannot write to {root}/updates/south" in as_nobody(root)
    os.chown(root / "updates/south", NOBODY, NOBODY)
    assert as_nobody(root) == "nothing was raised"


@pytest.mark.parametrize("mode", [0, 0o500])
def test_a_locked_folder_does_not_stop_the_preparation_of_others(claim: Path, mode: int) -> None:
    """All pods run as one user, so a participant can make its folder inaccessible to other pods.

    A restarted hub prepares all folders again, and one locked folder must not prevent this.
    """
    os.chmod(claim, 0o777)
    root = claim / "digits-1a2b3c4d"
    prepare.prepare(TASK, root)
    for token in root.glob(f"updates/*/{HUB_FILE}"):
        token.unlink()
    if os.geteuid() == 0:
        for folder in [root, *root.rglob("*")]:
            os.chown(folder, NOBODY, NOBODY)
    (root / "updates/north").chmod(mode)
    assert as_nobody(root) == "nothing was raised"
    assert (root / "updates/south" / HUB_FILE).exists()
    (root / "updates/north").chmod(0o700)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
def test_a_full_claim_is_detected_by_the_preparation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def full(_: int) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(ExchangeError) as refused:
        prepare.prepare(TASK, tmp_path / "new")
    assert (refused.value.exit, refused.value.reason) == (74, "ExchangeFull")
    assert os.listdir(tmp_path / "new") == []


@pytest.mark.parametrize(
    ("call", "code", "lack"),
    [
        ("rename", errno.ENOSYS, "rename a folder"),
        ("rename", errno.EPERM, "rename a folder"),
        ("pwrite", errno.EINVAL, "write into an existing file"),
        ("unlink", errno.EPERM, "delete"),
    ],
)
def test_a_store_that_cannot_publish_is_named(tmp_path, call, code, lack) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(code, os.strerror(code))

    with pytest.MonkeyPatch.context() as store:
        store.setattr(publication, "_RENAME_NOREPLACE", 1 << 20)  # unknown, so EINVAL
        store.setattr(os, call, refuse)
        with pytest.raises(ExchangeError, match=rf"spec\.exchange: .* cannot {lack}") as refused:
            prepare.prepare(TASK, tmp_path)
    assert refused.value.reason == "ExchangeUnsupported"


def test_a_store_whose_rename_copies_over_a_result_is_named(tmp_path, monkeypatch) -> None:
    def copy(source: Path, target: Path) -> None:
        shutil.copytree(source, target, dirs_exist_ok=True)

    monkeypatch.setattr(publication, "rename_without_replacing", copy)
    with pytest.raises(ExchangeError) as refused:
        prepare.prepare(TASK, tmp_path)
    assert (refused.value.reason, os.listdir(tmp_path)) == ("ExchangeUnsupported", [])


def test_a_passing_fault_is_not_blamed_on_the_kind_of_store(tmp_path, monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(publication, "rename_without_replacing", fail)
    with pytest.raises(OSError, match="Input/output"):
        prepare.prepare(TASK, tmp_path)
