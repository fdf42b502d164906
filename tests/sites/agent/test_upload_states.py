"""An upload deletes its state in another thread, while the agent may be cleaning up."""

from pathlib import Path

from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import storage


def test_a_state_that_vanishes_during_the_cleanup_is_no_error(tmp_path: Path, monkeypatch) -> None:
    with (folder := RunDir(tmp_path)).lock():
        storage.prepare(folder)
    (state := tmp_path / "sent" / "finished").touch()
    list_folder = Path.iterdir

    def list_and_finish(path: Path) -> list[Path]:
        found = list(list_folder(path))
        if state in found:
            state.unlink()
        return found

    monkeypatch.setattr(Path, "iterdir", list_and_finish)
    storage.remove_unneeded(folder, [])
    assert not state.exists()
