"""Downloads conda-forge's Kubernetes and helm, which saves ten to twenty minutes of compiling.

This Kubernetes is older than the one in go/, so it has no gang scheduling.
"""

import hashlib
import pathlib
import shutil

from devcluster import report, settings, shell

KUBERNETES = "1.34.3"
PACKAGES = (
    f"kubernetes-server=={KUBERNETES}",
    f"kubernetes-client=={KUBERNETES}",
    "kubernetes-helm==4.2.0",
)
SERVERS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet")
PROGRAMS = frozenset((*SERVERS, "kubectl", "helm"))
LIMIT = 15 * 60.0


def find(packages: tuple[str, ...] = PACKAGES) -> pathlib.Path | None:
    """The folder of the packages' programs, or None if no download has finished."""
    prefix = _prefix(packages)
    return prefix / "bin" if (prefix / "complete").exists() else None


def install() -> None:
    """Download Kubernetes and helm into the cache. The caller holds the lock "programs".

    Raises DevclusterError if micromamba is missing or fails.
    """
    if not shell.has("micromamba"):
        raise report.DevclusterError("micromamba is not installed; install it to save ten minutes")
    install_packages(PACKAGES, f"Kubernetes {KUBERNETES} and helm from conda-forge, 150 MB")


def install_packages(packages: tuple[str, ...], what: str) -> None:
    """Like `install`, for any packages of conda-forge; `what` describes them to the user."""
    prefix = _prefix(packages)
    # micromamba refuses the folder of an interrupted installation.
    if prefix.exists():
        shutil.rmtree(prefix)
    with report.step(f"downloading {what}"):
        shell.run(
            *("micromamba", "create", "--yes", "--quiet", "--prefix", prefix),
            *("--override-channels", "--channel", "conda-forge", *packages),
            seconds=LIMIT,
        )
    (prefix / "complete").touch()


def _prefix(packages: tuple[str, ...] = PACKAGES) -> pathlib.Path:
    key = hashlib.sha256(" ".join(packages).encode()).hexdigest()[:16]
    return settings.settings().cache / "bin" / f"conda-forge-{key}"
