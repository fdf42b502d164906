"""Reads the lines that another process adds to its log."""

from pathlib import Path

from fedtrain.common import file_status


class LogTail:
    """The lines that are added to a log after this object was made."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset = path.stat().st_size if file_status.exists(path) else 0

    def read_new_lines(self) -> list[str]:
        """The complete lines that were added to the log since the last call of `read_new_lines`."""
        if not file_status.exists(self._path):
            return []
        with self._path.open("rb") as log:
            log.seek(self._offset)
            data = log.read()
        data = data[: data.rfind(b"\n") + 1]
        self._offset += len(data)
        return data.decode(errors="replace").splitlines()
