"""Prints for how many release tests at a time the disk has room: `python -m devcluster.disk`.

The image with torch has 7 GB. buildah keeps it unpacked, the registry packed, and each node of a
test's cluster in both forms.
"""

import pathlib
import shutil
import sys

from devcluster import report, settings

GB_FOR_ONE = 35
GB_FOR_TWO = 70


def choose_workers(free_gb: float) -> int:
    """Raises DevclusterError if not even one test fits."""
    if free_gb < GB_FOR_ONE:
        raise report.DevclusterError(
            f"{free_gb:.0f} GB of disk are free, but a release test on a cluster needs "
            f"{GB_FOR_ONE}; `buildah rmi --prune` removes the layers of earlier builds"
        )
    return 1 if free_gb < GB_FOR_TWO else 2


def measure_free_gb(folder: pathlib.Path) -> float:
    """The free space on the disk of a folder, which need not exist yet."""
    while not folder.exists():
        folder = folder.parent
    return shutil.disk_usage(folder).free / 1e9


if __name__ == "__main__":
    try:
        print(choose_workers(measure_free_gb(settings.settings().state)))
    except report.DevclusterError as error:
        sys.exit(str(error))
