"""A file that cannot be inspected never passes for a missing one."""

import errno
import os
import re

import pytest

from fedtrain.common import file_status
from fedtrain.privacy import ledger
from tests.support.docs import ROOT
from tests.support.failing_disk import fail_to_inspect, fail_to_list

CHECKS = (file_status.exists, file_status.is_file, file_status.is_dir, file_status.is_symlink)


@pytest.mark.parametrize("name", ["file", ".", "link", "loop", "missing", "file/below", "a\0b"])
def test_the_answers_are_those_of_pathlib(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "loop").symlink_to("loop")
    path = tmp_path / name
    assert [check(path) for check in CHECKS] == [getattr(path, one.__name__)() for one in CHECKS]
    assert file_status.lexists(path) == os.path.lexists(path)


@pytest.mark.parametrize("check", [*CHECKS, file_status.lexists])
def test_other_errors_are_raised(tmp_path, check):
    with pytest.raises(OSError, match="too long"):
        check(tmp_path / ("x" * 300))


def test_a_walk_finds_what_a_glob_does_or_raises(tmp_path, monkeypatch):
    (tmp_path / "a/b").mkdir(parents=True)
    (tmp_path / "a/b/.hidden").touch()
    (tmp_path / "a.txt").touch()
    (tmp_path / "link").symlink_to("a")
    assert list(file_status.walk(tmp_path)) == sorted(tmp_path.rglob("*"))
    fail_to_list(monkeypatch, tmp_path / "a/b")
    with pytest.raises(OSError, match="Input/output error"):
        list(file_status.walk(tmp_path))


def test_a_search_skips_closed_folders_but_not_failing_ones(tmp_path, monkeypatch):
    for name in ("closed", "open"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "state").touch()
    fail_to_inspect(monkeypatch, tmp_path / "closed/state", errno.EACCES)
    assert file_status.list_folders_with(tmp_path, "state") == [tmp_path / "open"]
    assert file_status.list_folders_with(tmp_path / "missing", "state") == []
    fail_to_list(monkeypatch, tmp_path)
    with pytest.raises(OSError, match="Input/output error"):
        file_status.list_folders_with(tmp_path, "state")


@pytest.mark.promise
@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO, errno.ESTALE])
def test_a_ledger_does_not_escape_a_site_that_cannot_be_read(tmp_path, monkeypatch, number):
    (tmp_path / "north").mkdir()
    fail_to_inspect(monkeypatch, tmp_path / "privacy/site", number)
    with pytest.raises(OSError, match=os.strerror(number)):
        ledger.read(tmp_path / "north")


def test_the_product_avoids_the_methods_that_hide_errors():
    # An entry of `os.scandir` raises them, and a cluster's site is no path.
    hiding = r"(?<!entry)(?<!site)\.(exists|is_file|is_dir|is_symlink)\(\)|Path\.(exists|is_\w+),"
    sent_as_text = ("sweep.py", "receiver.py")  # They can import only the standard library.
    files = [file for top in ("operator", "trainer") for file in (ROOT / top).rglob("*.py")]
    using = [file for file in files if re.search(hiding, file.read_text())]
    assert [file for file in using if file.name not in sent_as_text] == []
