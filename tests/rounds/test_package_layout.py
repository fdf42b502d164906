"""The listing of `fedoperator.rounds` stays short enough to show what a round is."""

from pathlib import Path

from fedoperator import rounds

MAX_ENTRIES = 15


def test_no_folder_has_too_many_entries() -> None:
    for package in Path(rounds.__file__).parent.rglob("__init__.py"):
        folder = package.parent
        entries = {path.name for path in folder.glob("[!.]*")} - {"__init__.py", "__pycache__"}
        assert len(entries) <= MAX_ENTRIES, f"group the modules of {folder} by subject"
