"""Which files count as the scripts of a command, and what it costs to check them."""

import hashlib
import os
from pathlib import Path

import pytest

from fedoperator.sites.records.consent import script_digests
from fedoperator.sites.records.consent.script_digests import ScriptScanner

pytestmark = pytest.mark.promise


def write(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)


def test_code_and_named_settings_count_but_not_data_outputs_or_environments(tmp_path: Path) -> None:
    folder = tmp_path / "scripts"
    counted = ["train.py", "my-lib/net.py", "run.sh", "run.yaml", "../tools/a.py", "../tools/b.py"]
    write(
        folder, *counted, "unnamed.yaml", "ward.csv", "data/x.py", "data/labels.json", ".git/h.py"
    )
    write(folder, "env/pyvenv.cfg", "env/lib/x.py", "env/bin/python", "out/key", "out/x.py")
    write(folder, "other/.lock", "other/exchange/x.py", "other/children/x", "conda/conda-meta/x.py")
    (folder / "loop").symlink_to(folder)
    (folder / "self").symlink_to("self")
    os.mkfifo(folder / "pipe.py")
    command = ["env/bin/python", "-c", "sh run.sh;../tools/a.py", "--config=run.yaml", "ward.csv"]
    command += ["data/labels.json", "out/key", "pipe.py", "\0", "\ud800", "x" * 4096]
    found = ScriptScanner().scan(folder, command, [folder / "data", folder / "out"])
    assert found.digests == {
        name: f"sha256:{hashlib.sha256(name.encode()).hexdigest()}" for name in counted
    }
    assert found.is_complete


def test_scripts_count_even_in_the_data_folder(tmp_path: Path) -> None:
    write(tmp_path, "train.py", "lib/net.py", "labels.json")
    found = ScriptScanner().scan(tmp_path, ["python", "train.py", "labels.json"], [tmp_path])
    assert set(found.digests) == {"train.py", "lib/net.py"}


def test_each_change_is_named_but_not_a_file_that_the_script_writes(tmp_path: Path) -> None:
    write(tmp_path, "train.py", "gone.py", "same.py", "run.yaml")
    scanner, command = ScriptScanner(), ["train.py", "run.yaml", "--report=report.json", "late.sh"]
    allowed = scanner.scan(tmp_path, command).digests
    (tmp_path / "gone.py").unlink()
    (tmp_path / "run.yaml").write_bytes(bytes(2**21))  # too large to count as settings now
    write(tmp_path, "numpy.py", "report.json", "late.sh")
    changes = scanner.find_changes(tmp_path, allowed, scanner.scan(tmp_path, command))
    expected = ["gone.py is missing", "run.yaml has changed", "late.sh is new", "numpy.py is new"]
    assert list(changes) == expected


def test_unchanged_files_are_not_read_again_and_a_restored_time_hides_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script_digests, "_SETTLE_NS", 0)
    write(tmp_path, "train.py", "lib/net.py")
    scanner, file = ScriptScanner(), tmp_path / "train.py"
    first, before = scanner.scan(tmp_path, []), file.stat()
    with monkeypatch.context() as patch:
        patch.setattr(script_digests, "open_regular", pytest.fail)
        patch.setattr(os, "scandir", pytest.fail)
        assert scanner.scan(tmp_path, []) == first
    while file.stat().st_ctime_ns == before.st_ctime_ns:  # until the file system's clock ticks
        file.write_text("TRAIN.PY")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert scanner.scan(tmp_path, []).digests["train.py"] != first.digests["train.py"]


@pytest.mark.parametrize("limit", ["FOLDERS_LIMIT", "SCRIPTS_LIMIT", "_ENTRIES_LIMIT"])
def test_a_search_that_reaches_a_limit_says_so_and_keeps_the_named_script(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    write(tmp_path, "train.py", *(f"{number}/a.py" for number in range(6)))
    monkeypatch.setattr(script_digests, limit, 3)
    found = ScriptScanner().scan(tmp_path, ["train.py"])
    assert not found.is_complete
    assert "train.py" in found.digests
    assert len(found.digests) <= 4
