"""Refuses to restart a cluster with an older Kubernetes, which may not read the cluster's data."""

import pathlib
import re

from devcluster import report, shell


def record(state: pathlib.Path, version: str) -> None:
    """Write the version that `up` is about to start into the cluster's state folder.

    version: the output of `kube-apiserver --version`, such as "Kubernetes v1.37.2". Raises
    DevclusterError if the cluster has run a newer minor version.
    """
    file = state / "version"
    if file.exists() and _minor(version) < _minor(file.read_text()):
        raise report.DevclusterError(
            f"the cluster has run {file.read_text()} and cannot go back to {version}; "
            "run `make down` first, which deletes the cluster and its volumes"
        )
    shell.write(file, version)


def _minor(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version)[:2])
