"""The programs of release/tools.txt are installed once for `make` and for the tests."""

import sys

from release import tools


def test_two_builds_of_one_python_version_share_the_programs(monkeypatch):
    """`make` may start pyenv's Python, while the tests run on the distribution's."""
    folder = tools.folder()
    monkeypatch.setattr(sys, "version", f"{sys.version} of another build")
    assert tools.folder() == folder


def test_the_programs_of_a_removed_python_count_as_missing(tmp_path, monkeypatch):
    monkeypatch.setenv("FEDTRAIN_CACHE", str(tmp_path))
    python = tmp_path / "python"
    python.touch()
    (tools.folder() / "bin").mkdir(parents=True)
    (tools.folder() / "bin" / "python").symlink_to(python)
    (tools.folder() / "complete").touch()
    assert tools.installed()
    python.unlink()
    assert not tools.installed()
