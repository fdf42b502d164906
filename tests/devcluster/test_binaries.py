"""Tests the programs that devcluster builds: each input of a build changes its cache key, and one
Go module pins each program.
"""

import dataclasses
import pathlib
from collections.abc import Iterator

import pytest

from devcluster import binaries, cluster, components, recipes, report, settings

pytestmark = pytest.mark.system

MODULES = pathlib.Path(recipes.__file__).parent / "go"
GO_MOD = """module example

require github.com/coredns/coredns v1.15.0

require (
	k8s.io/kubernetes v1.37.2
	k8s.io/kubernetes-client v0.1.0 // indirect
)
"""
FILES = {"etcd/main.go": "package main", "go.mod": GO_MOD, "go.sum": "sums"}


def key(go_version: str = "go1.26.8", **changes: str) -> str:
    return recipes.cache_key({**FILES, **changes}, go_version=go_version)


def test_the_same_inputs_give_the_same_key() -> None:
    assert key() == key()


@pytest.mark.parametrize(
    "changes",
    [
        {"go.mod": GO_MOD.replace("v1.37.2", "v1.37.3")},
        {"go.mod": GO_MOD + "\n"},
        {"go.sum": "other sums"},
        {"etcd/main.go": "package main\n"},
        {"go_version": "go1.26.9"},
        # Move a character from go.sum to the Go version: the cache key must change, although the
        # joined text of both does not.
        {"go.sum": "sum", "go_version": "sgo1.26.8"},
    ],
)
def test_a_change_of_any_input_gives_another_key(changes: dict[str, str]) -> None:
    assert key(**changes) != key()


def test_a_module_is_not_taken_for_another_whose_name_begins_like_it() -> None:
    assert recipes.pinned_version(GO_MOD, "k8s.io/kubernetes") == (1, 37, 2)
    assert recipes.pinned_version(GO_MOD, "k8s.io/kube") is None


@pytest.mark.parametrize("name", recipes.BINARIES)
def test_every_program_is_a_tool_of_its_module_or_our_own(name: str) -> None:
    binary = recipes.BINARIES[name]
    pins = MODULES / binary.module
    # Go builds a module's programs into one folder, each under the last name of its package.
    together = [one.package for one in recipes.BINARIES.values() if one.module == binary.module]
    assert len({pathlib.PurePosixPath(package).name for package in together}) == len(together)
    if binary.package.startswith("./"):
        assert (pins / binary.package / "main.go").exists()
    else:
        lines = (pins / "go.mod").read_text().splitlines()
        assert binary.package in {line.removeprefix("tool").strip() for line in lines}


def test_kubernetes_is_told_its_version() -> None:
    arguments = recipes.build_arguments(GO_MOD)
    assert "k8s.io/component-base/version.gitVersion=v1.37.2" in arguments[-1]


@pytest.mark.parametrize(
    ("name", "folder"), [("kubelet", "kubernetes-1.32"), ("etcd", "kubernetes")]
)
def test_another_version_of_kubernetes_is_another_module(name: str, folder: str) -> None:
    assert binaries.module(name, "1.32") == MODULES / folder


def test_the_module_of_another_version_pins_that_version() -> None:
    for pins in MODULES.glob("kubernetes-*"):
        version = recipes.pinned_version((pins / "go.mod").read_text(), "k8s.io/kubernetes")
        assert version is not None
        assert pins.name == f"kubernetes-{version[0]}.{version[1]}"


def test_a_version_or_a_program_that_is_not_there_is_refused_with_those_that_are() -> None:
    with pytest.raises(report.DevclusterError, match=r"1\.12: no such version.*or use 1\.32"):
        binaries.module("kubelet", "1.12")
    with pytest.raises(report.DevclusterError, match=r"minikube is not one of etcd, "):
        binaries.module("minikube")


@pytest.fixture
def ready(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[pathlib.Path]:
    """The folder that KUBEBUILDER_ASSETS names."""
    changed = dataclasses.replace(settings.settings(), cache=tmp_path / "cache", assets=tmp_path)
    monkeypatch.setattr(settings, "settings", lambda: changed)
    monkeypatch.setattr(binaries, "_go_version", lambda: "go1.26.8")
    binaries._built_into.cache_clear()
    yield tmp_path
    binaries._built_into.cache_clear()


def test_ready_programs_are_used_and_only_the_others_are_built(ready: pathlib.Path) -> None:
    for name in ("kube-apiserver", "kubelet"):
        (ready / name).touch()
    assert binaries.path("kubelet") == ready / "kubelet"
    assert binaries.path("etcd").parent.parent == ready / "cache" / "bin"


def test_an_older_kubernetes_is_built(ready: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (ready / "kube-apiserver").touch()
    older = dataclasses.replace(settings.settings(), kubernetes="1.32")
    monkeypatch.setattr(settings, "settings", lambda: older)
    assert binaries.path("kube-apiserver").parent.parent == ready / "cache" / "bin"


def test_a_folder_without_kubernetes_is_refused(ready: pathlib.Path) -> None:
    with pytest.raises(report.DevclusterError, match=f"{ready} has no kube-apiserver"):
        binaries.path("kubelet")


def test_the_newest_version_can_be_selected_like_an_older_one() -> None:
    pins = binaries.module("kubelet", binaries.NEWEST)
    version = recipes.pinned_version((pins / "go.mod").read_text(), "k8s.io/kubernetes")
    assert "{}.{}".format(*version) == binaries.NEWEST


def test_the_readme_downloads_the_version_that_is_built() -> None:
    version = recipes.pinned_version(
        (MODULES / "kubernetes" / "go.mod").read_text(), "k8s.io/kubernetes"
    )
    readme = MODULES.parent / "README.md"
    assert "/v{}.{}.{}/".format(*version) in readme.read_text()


def test_a_plain_cluster_compiles_only_the_programs_that_it_starts() -> None:
    stages = components.all_components(settings.settings())
    started = {component.name for stage in stages for component in stage}
    assert set(cluster.PROGRAMS) - started == {"kubectl", "containerd-shim-runc-v2", "runc"}
