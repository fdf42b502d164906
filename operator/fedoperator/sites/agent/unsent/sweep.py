"""Deletes discarded work from a scratch claim, and then becomes the pod's launcher.

The agent cannot mount that claim, and the image may have any version of fedtrain. So the pod runs
this text with `python -c`, and it may import only the standard library.
"""

import fnmatch
import json
import os
import shutil
import sys
from pathlib import Path
from typing import Any


def find(folder: Path, pattern: str) -> list[Path]:
    """Like `glob`, but a folder that cannot be listed raises OSError."""
    first, _, rest = pattern.partition("/")
    try:
        paths = [folder / name for name in fnmatch.filter(os.listdir(folder), first)]
    except (FileNotFoundError, NotADirectoryError):
        return []
    return [found for path in paths for found in find(path, rest)] if rest else paths


def exists(path: Path) -> bool:
    """Unlike `Path.exists`, this raises OSError if the answer is unknown."""
    try:
        path.stat()
    except FileNotFoundError:
        return False
    return True


def flush(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError:  # some shares cannot flush a single folder
        os.sync()
    finally:
        os.close(descriptor)


def sweep(home: Path, patterns: list[str], mark: Path) -> None:
    """Delete the files once; `mark` then protects the work of later tasks. Raises OSError."""
    for pattern in patterns:
        for path in find(home, pattern):
            if exists(mark):
                return
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path, ignore_errors=True)  # the task's other pods delete it too
            else:
                path.unlink(missing_ok=True)
            if path.name in os.listdir(path.parent) and not exists(mark):
                raise OSError(f"cannot delete {path}")
            flush(path.parent)
    if not exists(mark):
        mark.touch()


def main(order: dict[str, Any], command: list[str]) -> None:
    try:
        sweep(Path(order["home"]), order["patterns"], Path(order["mark"]))
    except OSError as error:
        remedy = "delete it from the scratch claim, or let the pods write there"
        message = f"work from before a withdrawal or change must go first ({error}); {remedy}"
        print(message, file=sys.stderr)
        failure = {"reason": "ScratchNotWritable", "message": message}
        Path(order["report"]).write_text(json.dumps(failure))
        sys.exit(order["exit"])
    os.execvp(command[0], command)  # noqa: S606 (the pod's own command)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]), sys.argv[2:])
