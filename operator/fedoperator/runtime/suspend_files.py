"""The files that say who has suspended a local run: `fedtrain suspend`, its manifest, or both.

The commands write the first file and `fedtrain run` the second, so they need no lock.
"""

from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file

_REQUEST_FILE = "suspend-request"
_MANIFEST_FILE = "suspend-in-manifest"


def write_request(folder: RunDir, suspend: bool) -> None:
    """Ask the run to suspend or to resume. Raises UsageError."""
    path = folder.root / _REQUEST_FILE
    try:
        replace_file(path, "suspend\n" if suspend else "resume\n", durable=True)
    except OSError as error:
        raise UsageError(f"cannot write {path}: {error.strerror}") from error


def read_request(folder: RunDir) -> bool | None:
    """Whether the last command was `suspend`, or None if there was none. Raises UsageError."""
    path = folder.root / _REQUEST_FILE
    try:
        return path.read_bytes() != b"resume\n"
    except FileNotFoundError:
        return None
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from error


def record_manifest(folder: RunDir, suspend: bool) -> None:
    """Note the manifest's own spec.suspend."""
    if suspend:
        (folder.root / _MANIFEST_FILE).touch()
    else:
        (folder.root / _MANIFEST_FILE).unlink(missing_ok=True)


def is_set_in_manifest(folder: RunDir, training: Training) -> bool:
    """Whether the manifest had `suspend: true` when `fedtrain run` last read it."""
    if read_request(folder) is None:  # also the folder of a version without these files
        return training.spec.suspend
    return file_status.exists(folder.root / _MANIFEST_FILE)
