"""Provides the cluster's programs: downloads those that it can, and compiles the others from Go
modules into `<cache>/bin/<module>-<key>/`."""

import collections.abc
import functools
import json
import os
import pathlib
import shutil
import subprocess
import time

from devcluster import download, lock, recipes, report, settings, shell

MODULES = settings.HERE / "go"
NEWEST = "1.37"
"""The version of Kubernetes that go/kubernetes pins."""
BUILD_LIMIT = 45 * 60.0
GARBAGE = "400"
"""GOGC: Go's compiler collects garbage when its memory has grown by 400 %.

With Go's default GOGC, 100, a build takes a tenth longer.
"""


@functools.cache
def _go_version() -> str:
    command = ["go", "env", "GOVERSION", "GOOS", "GOARCH"]
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    except FileNotFoundError:
        raise report.DevclusterError(
            "go is not installed; install Go, with which devcluster builds its programs"
        ) from None
    if result.returncode:
        raise report.DevclusterError(f"Go is needed to build the cluster: {result.stderr.strip()}")
    return result.stdout


def module(name: str, kubernetes: str = "") -> pathlib.Path:
    """The folder in devcluster/go/ whose go.mod pins the version of a program.

    kubernetes: a version of Kubernetes, or "" for the newest.

    Raises DevclusterError if the program or the version is unknown.
    """
    if name not in recipes.BINARIES:
        raise report.DevclusterError(f"{name} is not one of {', '.join(recipes.BINARIES)}")
    binary = recipes.BINARIES[name]
    if kubernetes in ("", NEWEST) or not binary.package.startswith("k8s.io/kubernetes/"):
        return MODULES / binary.module
    folder = MODULES / f"kubernetes-{kubernetes}"
    if not folder.is_dir():
        others = ", ".join(p.name.partition("-")[2] for p in sorted(MODULES.glob("kubernetes-*")))
        raise report.DevclusterError(
            f"FEDTRAIN_KUBERNETES={kubernetes}: no such version; leave it out, or use {others} or "
            f"{NEWEST}"
        )
    return folder


def find_source(name: str, go_module: str) -> pathlib.Path:
    """The folder of the Go module of the program `name`, which has its manifests."""
    pins = str(module(name))
    found = shell.run("go", "-C", pins, "mod", "download", "-json", go_module, seconds=300)
    return pathlib.Path(json.loads(found)["Dir"])


@functools.cache
def _built_into(pins: pathlib.Path) -> pathlib.Path:
    files = {
        str(path.relative_to(pins)): path.read_text()
        for path in (pins / "go.mod", pins / "go.sum", *pins.glob("*/*.go"))
    }
    key = recipes.cache_key(files, go_version=_go_version())
    return settings.settings().cache / "bin" / f"{pins.name}-{key}"


def path(name: str) -> pathlib.Path:
    """The path of a program, which may not exist yet."""
    folder = prebuilt_folder()
    if folder is not None and (folder / name).exists():
        return folder / name
    return _built_into(module(name, settings.settings().kubernetes)) / name


def prebuilt_folder() -> pathlib.Path | None:
    """The folder of programs that need no compiling: KUBEBUILDER_ASSETS, or else the download.

    None if FEDTRAIN_KUBERNETES selects a version to compile. Raises DevclusterError if
    KUBEBUILDER_ASSETS names a folder without kube-apiserver.
    """
    current = settings.settings()
    if current.kubernetes:
        return None
    if current.assets is not None and not (current.assets / "kube-apiserver").exists():
        raise report.DevclusterError(
            f"KUBEBUILDER_ASSETS={current.assets} has no kube-apiserver; name a folder with "
            "Kubernetes' programs, or unset it"
        )
    return current.assets or download.find()


def built(name: str) -> pathlib.Path:
    """Download or compile a program if it is missing, and return its path."""
    build_all([name])
    return path(name)


def build_all(names: collections.abc.Collection[str]) -> None:
    """Download or compile the missing programs.

    Programs of one module are compiled together, because they share most packages.
    """
    if not _missing(names):
        return
    download_missing(names)
    with lock.alone("programs", seconds=BUILD_LIMIT):
        missing = _missing(names)
        kubernetes = settings.settings().kubernetes
        for pins in dict.fromkeys(module(name, kubernetes) for name in missing):
            _build(pins, [name for name in missing if module(name, kubernetes) == pins])


def download_missing(names: collections.abc.Collection[str]) -> None:
    """Download Kubernetes if it has a missing program and the user has not chosen another one."""
    with lock.alone("programs", seconds=BUILD_LIMIT):
        chosen = settings.settings().kubernetes or prebuilt_folder()
        if chosen or not _missing(download.PROGRAMS.intersection(names)):
            return
        try:
            download.install()
        except report.DevclusterError as error:
            report.say(f"cannot download Kubernetes: {error}")
            report.say("it will be compiled instead, which takes ten to twenty minutes")


def _missing(names: collections.abc.Collection[str]) -> list[str]:
    return [name for name in names if not path(name).exists()]


def _build(pins: pathlib.Path, names: list[str]) -> None:
    """Compile the programs `names` of a Go module.

    Raises DevclusterError with the end of Go's log.
    """
    folder = _built_into(pins)
    unfinished = folder / ".unfinished"
    unfinished.mkdir(parents=True, exist_ok=True)
    log = folder / "build.log"
    packages = [recipes.BINARIES[name].package for name in names]
    cgo = any(recipes.BINARIES[name].cgo for name in names)
    environment = os.environ | {"CGO_ENABLED": str(int(cgo)), "GOWORK": "off", "GOGC": GARBAGE}
    what = ", ".join(names)
    report.say(f"building {what} (once)")
    began = time.monotonic()
    arguments = recipes.build_arguments((pins / "go.mod").read_text())
    with log.open("w") as output:
        process = subprocess.Popen(
            ["go", *arguments, "-o", f"{unfinished}/", *packages],
            cwd=pins,
            env=environment,
            stdout=output,
            stderr=output,
        )
        try:
            _watch(process, log, _count(pins, packages, environment), began)
        finally:
            if process.poll() is None:
                process.kill()
                process.wait()
    if process.returncode:
        raise report.DevclusterError(f"building {what} failed\n--- {log}\n{report.tail(log)}")
    for name, package in zip(names, packages, strict=True):
        (unfinished / pathlib.PurePosixPath(package).name).rename(folder / name)
    shutil.rmtree(unfinished)
    report.say(f"built {what} in {time.monotonic() - began:.0f} s")


def _count(
    pins: pathlib.Path, packages: list[str], environment: collections.abc.Mapping[str, str]
) -> int:
    """The number of packages to compile; 1 if `go list` fails, as `go build` then fails too."""
    tags = ("-tags", ",".join(recipes.TAGS))
    listed = subprocess.run(
        ["go", "list", "-deps", *tags, *packages],
        cwd=pins,
        env=environment,
        capture_output=True,
        text=True,
        timeout=BUILD_LIMIT,
    )
    return len(listed.stdout.split()) or 1


def _watch(
    process: subprocess.Popen[bytes], log: pathlib.Path, packages: int, began: float
) -> None:
    """Report the build's progress every 20 s. Go writes a line into its log for each package."""
    while True:
        try:
            process.wait(timeout=20)
            return
        except subprocess.TimeoutExpired:
            elapsed = time.monotonic() - began
            if elapsed > BUILD_LIMIT:
                raise report.DevclusterError(f"building took over {elapsed:.0f} s") from None
            lines = log.read_text().splitlines()
            done = min(packages, sum(not line.startswith("go: ") for line in lines))
            if not done:
                report.say(f"no package was compiled yet; {elapsed:.0f} s so far")
                continue
            left = elapsed * (packages - done) / done / 60
            report.say(f"{done} of at most {packages} packages, at most {left:.0f} min left")
