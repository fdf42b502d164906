"""Downloads conda-forge's builds of Kubernetes and helm, so that `make demo` need not compile them.

conda-forge's Kubernetes is older than the one in go/. `make test` compiles the newer Kubernetes,
because the tests of gang scheduling need it.
"""

import hashlib
import pathlib
import shutil

from devcluster import binaries, lock, report, settings, shell

KUBERNETES = "1.34.3"
PACKAGES = (
    f"kubernetes-server=={KUBERNETES}",
    f"kubernetes-client=={KUBERNETES}",
    "kubernetes-helm==4.2.0",
)
LIMIT = 15 * 60.0


def assets() -> pathlib.Path | None:
    """The folder of ready programs for `make demo`; None if devcluster compiles all programs.

    KUBEBUILDER_ASSETS, FEDTRAIN_KUBERNETES and KUBECONFIG take precedence. A compiled Kubernetes
    also prevents the download, so that `make demo` can use the cluster of `make test`. Raises
    DevclusterError if KUBEBUILDER_ASSETS names a folder without kube-apiserver.
    """
    current = settings.settings()
    if current.kubernetes or current.foreign_kubeconfig or binaries.path("kube-apiserver").exists():
        return current.assets
    try:
        return _downloaded()
    except report.DevclusterError as error:
        report.say(f"cannot download Kubernetes: {error}")
        report.say("`up` will compile Kubernetes, which takes ten to twenty minutes")
        return None


def _downloaded() -> pathlib.Path:
    """Install the packages into the cache if they are missing. Return the folder of their programs.

    Raises DevclusterError if micromamba is missing or fails.
    """
    key = hashlib.sha256(" ".join(PACKAGES).encode()).hexdigest()[:16]
    prefix = settings.settings().cache / "bin" / f"conda-forge-{key}"
    with lock.alone("programs", seconds=binaries.BUILD_LIMIT):
        if not (prefix / "complete").exists():
            _install(prefix)
            (prefix / "complete").touch()
    return prefix / "bin"


def _install(prefix: pathlib.Path) -> None:
    if not shell.has("micromamba"):
        raise report.DevclusterError("micromamba is not installed; install it to save ten minutes")
    # micromamba refuses the folder of an interrupted installation.
    if prefix.exists():
        shutil.rmtree(prefix)
    with report.step(f"downloading Kubernetes {KUBERNETES} and helm from conda-forge, 150 MB"):
        shell.run(
            *("micromamba", "create", "--yes", "--quiet", "--prefix", prefix),
            *("--override-channels", "--channel", "conda-forge", *PACKAGES),
            seconds=LIMIT,
        )
