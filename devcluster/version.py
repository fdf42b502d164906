"""Records a cluster's Kubernetes version, and refuses an older one, which may not read its data."""

import pathlib
import re

from devcluster import report, shell


def record(state: pathlib.Path, version: str) -> None:
    """Write the version that `up` is about to start into the cluster's state folder.

    version: the output of `kube-apiserver --version`, such as "Kubernetes v1.37.2". Raises
    DevclusterError if the cluster has run a newer minor version.
    """
    file, recorded = state / "version", read_minor(state)
    if recorded is not None and _minor(version) < recorded:
        raise report.DevclusterError(
            f"the cluster has run {file.read_text()} and cannot go back to {version}; "
            "run `make down` first, which deletes the cluster and its volumes"
        )
    shell.write(file, version)


def read_minor(state: pathlib.Path) -> tuple[int, ...] | None:
    """The recorded version, such as (1, 37), or None if the cluster has never been up."""
    file = state / "version"
    return _minor(file.read_text()) if file.exists() else None


def _minor(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version)[:2])
