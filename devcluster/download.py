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


def find() -> pathlib.Path | None:
    """The folder of the downloaded programs, or None if no download has finished."""
    return _prefix() / "bin" if (_prefix() / "complete").exists() else None


def install() -> None:
    """Download the programs into the cache. The caller holds the lock "programs".

    Raises DevclusterError if micromamba is missing or fails.
    """
    if not shell.has("micromamba"):
        raise report.DevclusterError("micromamba is not installed; install it to save ten minutes")
    prefix = _prefix()
    # micromamba refuses the folder of an interrupted installation.
    if prefix.exists():
        shutil.rmtree(prefix)
    with report.step(f"downloading Kubernetes {KUBERNETES} and helm from conda-forge, 150 MB"):
        shell.run(
            *("micromamba", "create", "--yes", "--quiet", "--prefix", prefix),
            *("--override-channels", "--channel", "conda-forge", *PACKAGES),
            seconds=LIMIT,
        )
    (prefix / "complete").touch()


def _prefix() -> pathlib.Path:
    key = hashlib.sha256(" ".join(PACKAGES).encode()).hexdigest()[:16]
    return settings.settings().cache / "bin" / f"conda-forge-{key}"
