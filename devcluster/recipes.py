"""Defines how to compile each program, and the keys of compiled programs in the cache.

Each folder of go/ is a Go module that pins programs to exact versions. Go compiles a package only
once, even if several programs of a module use it. A module's key in the cache is a hash of its
files, the flags and Go's version.
"""

import collections.abc
import dataclasses
import hashlib
import re


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Binary:
    """A program to compile. module: the folder of go/ that pins the program's version.

    package: the Go package. One that begins with "./" is in the module's folder.
    """

    package: str
    module: str = "kubernetes"
    cgo: bool = False


_CONTAINERD = "github.com/containerd/containerd/v2/cmd"

BINARIES: dict[str, Binary] = {
    "etcd": Binary(package="./etcd"),
    "kube-apiserver": Binary(package="k8s.io/kubernetes/cmd/kube-apiserver"),
    "kube-controller-manager": Binary(package="k8s.io/kubernetes/cmd/kube-controller-manager"),
    "kube-scheduler": Binary(package="k8s.io/kubernetes/cmd/kube-scheduler"),
    "kubelet": Binary(package="k8s.io/kubernetes/cmd/kubelet"),
    "kubectl": Binary(package="k8s.io/kubernetes/cmd/kubectl"),
    "kube-proxy": Binary(package="k8s.io/kubernetes/cmd/kube-proxy"),
    "containerd": Binary(package=f"{_CONTAINERD}/containerd"),
    "containerd-shim-runc-v2": Binary(package=f"{_CONTAINERD}/containerd-shim-runc-v2"),
    "coredns": Binary(package="./coredns"),
    "helm": Binary(package="helm.sh/helm/v4/cmd/helm"),
    "runc": Binary(package="github.com/opencontainers/runc", module="runc", cgo=True),
    "kwok": Binary(package="sigs.k8s.io/kwok/cmd/kwok"),
    "kube-router": Binary(
        package="github.com/cloudnativelabs/kube-router/v2/cmd/kube-router", module="kube-router"
    ),
    "kueue": Binary(package="sigs.k8s.io/kueue/cmd/kueue", module="kueue"),
    "vc-scheduler": Binary(package="volcano.sh/volcano/cmd/scheduler", module="volcano"),
    "vc-controller-manager": Binary(
        package="volcano.sh/volcano/cmd/controller-manager", module="volcano"
    ),
}
"""The programs that devcluster can compile, by name. kwok simulates nodes for the operator's
benchmark. In the release tests, kube-router enforces NetworkPolicies, Kueue queues Jobs, and
Volcano schedules gangs.
"""

TAGS = ("no_aufs", "no_btrfs", "no_devmapper", "no_zfs", "seccomp")
"""Go's build tags. no_*: build containerd without unused storage drivers. seccomp: build runc with
seccomp, which the kubelet needs.
"""

_GIT_VERSION = (("gitVersion", "v{0}.{1}.{2}"), ("gitMajor", "{0}"), ("gitMinor", "{1}"))
VERSIONS = {
    "k8s.io/kubernetes": tuple(
        (f"k8s.io/{package}/version.{symbol}", form)
        for package in ("component-base", "client-go/pkg")
        for symbol, form in _GIT_VERSION
    ),
    "helm.sh/helm/v4": (("helm.sh/helm/v4/internal/version.version", "v{0}.{1}.{2}"),),
}
"""Go module → the variables that hold its version in compiled programs, and the version's
format.
"""


def pinned_version(go_mod: str, module: str) -> tuple[int, int, int] | None:
    """The version of a Go module that the text of a go.mod requires.

    Return None if go.mod does not require the module.
    """
    found = re.search(
        rf"^(?:require )?\s*{re.escape(module)} v(\d+)\.(\d+)\.(\d+)", go_mod, re.MULTILINE
    )
    return None if found is None else (int(found[1]), int(found[2]), int(found[3]))


def build_arguments(go_mod: str) -> list[str]:
    """The arguments with which `go` builds the programs of a module, except the output folder and
    the packages.
    """
    linker = ["-s", "-w"]
    for module, symbols in VERSIONS.items():
        version = pinned_version(go_mod, module)
        if version is not None:
            linker += [f"-X {symbol}={form.format(*version)}" for symbol, form in symbols]
    return [
        *("build", "-v", "-mod=readonly", "-buildvcs=false", "-trimpath"),
        *("-tags", ",".join(TAGS)),
        # Let the compiler generate no debug information, which would take a sixth of the build's
        # time. The linker would drop it anyway (-w).
        *("-gcflags", "all=-dwarf=false"),
        *("-ldflags", " ".join(linker)),
    ]


def cache_key(files: collections.abc.Mapping[str, str], *, go_version: str) -> str:
    """The cache key of a module's programs: a hash of the files, the flags and Go's version.

    files: name → text, for each file of the module.
    """
    parts = [part for name in sorted(files) for part in (name, files[name])]
    digest = hashlib.sha256()
    cgo = [name for name, binary in BINARIES.items() if binary.cgo]
    for part in (*parts, go_version, *cgo, *build_arguments(files["go.mod"])):
        digest.update(f"{len(part)}:{part}".encode())
    return digest.hexdigest()[:16]
