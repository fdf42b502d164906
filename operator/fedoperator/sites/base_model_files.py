"""Lists the files of a base model from the hub."""

from pathlib import Path

from fedtrain.common import file_status


def find_files(folder: Path) -> dict[str, Path]:
    """Relative name → path of all files below `folder` that a base model's digest covers, which are
    those that are not hidden. Empty if there is no such folder."""
    named = ((path.relative_to(folder).as_posix(), path) for path in sorted(folder.rglob("*")))
    return {
        name: path for name, path in named if "/." not in f"/{name}" and file_status.is_file(path)
    }
