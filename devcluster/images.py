"""Builds images with buildah, and pushes changed layers to the cluster's registry."""

import dataclasses
import datetime
import hashlib
import os
import pathlib
import re
import socket
import tempfile

from devcluster import lock, report, settings, shell

# The base image has no documentation, which would be a quarter of its size.
_BASE_OPTIONS = (
    "--variant=minbase",
    "--include=ca-certificates",
    "--dpkgopt=path-exclude=/usr/share/doc/*",
    "--dpkgopt=path-exclude=/usr/share/man/*",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
)
# Debian has no Python 3.15, so the base image gets conda-forge's, with Debian's certificates.
_ADD_PYTHON = (
    'micromamba create --yes --quiet --prefix "$1/opt/python" --relocate-prefix /opt/python '
    "--always-copy --override-channels --channel conda-forge python=3.15 pip",
    # The published base has no debug symbols either, and Debian has its own terminfo.
    'cd "$1/opt/python" && strip --strip-unneeded bin/python3.15 lib/python3.15/lib-dynload/*.so',
    'rm -r "$1/opt/python/share/terminfo" "$1/opt/python/conda-meta"',
    'ln -s /opt/python/bin/python3 /opt/python/bin/pip "$1/usr/local/bin"',
    'ln -sf /etc/ssl/certs/ca-certificates.crt "$1/opt/python/ssl/cert.pem"',
)
# buildah always compresses the images that it pushes. zstd compresses an image in two thirds of
# gzip's time.
_FAST = ("--compression-format", "zstd", "--compression-level", "1")
_CERTIFICATES = pathlib.Path("/etc/ssl/certs")
_PINNED = r"([0-9-]{11})?[0-9a-f]{12}"
_PIP_CACHE = "/var/cache/pip"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Build:
    """The options of `devcluster build`."""

    tag: str
    context: pathlib.Path
    file: pathlib.Path | None = None
    target: str | None = None
    arguments: tuple[str, ...] = ()


def run_buildah(*words: str | pathlib.Path) -> str:
    """Run a quick command of buildah, and return its output.

    It may wait as long as a push takes, because another process's push locks the storage.
    """
    return shell.run("buildah", *words, seconds=1800)


def repository(image: str) -> str:
    """An image's name without a registry and with a tag: `fedtrain/controller:dev`."""
    for prefix in ("localhost/", f"{settings.REGISTRY_NAME}/"):
        image = image.removeprefix(prefix)
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def pullable(image: str) -> str:
    """The name by which pods pull an image that `load` pushed."""
    registry = settings.settings().foreign_registry or settings.REGISTRY_NAME
    return f"{registry}/{repository(image)}"


def load(image: str, *, by_digest: bool = False) -> str:
    """Push an image from buildah. Return the name by which pods pull the image.

    by_digest: whether the returned name ends in the image's digest, not in its tag. buildah does
    not push layers that the registry already has.
    """
    current = settings.settings()
    if current.foreign_kubeconfig is not None and current.foreign_registry is None:
        raise report.DevclusterError(
            "KUBECONFIG names a cluster of yours; set FEDTRAIN_REGISTRY to the registry that it "
            "pulls from and that buildah may push to"
        )
    links = {link for _, link in socket.if_nameindex()}
    if current.foreign_registry is None and current.place.name not in links:
        # The registry's address would follow the default route, to somebody else's machine.
        raise report.DevclusterError("the cluster is down; start it with `python -m devcluster up`")
    name = pullable(image)
    with report.step(f"pushing {name}"), tempfile.NamedTemporaryFile("r") as digest:
        push = ("buildah", "push", "--digestfile", digest.name)
        if current.foreign_registry is not None:
            shell.run(*push, image, f"docker://{name}", seconds=3600)
        else:
            target = f"docker://{current.place.registry_address}/{repository(image)}"
            options = ("--tls-verify=false", *_FAST)
            shell.run(*push, *options, image, target, seconds=1800)
        return f"{name.rpartition(':')[0]}@{digest.read()}" if by_digest else name


def pin(image: str, today: datetime.date) -> str:
    """Tag an image with the day and its id, and return this name, which no later build moves.

    Tags from before yesterday are removed, because each may keep gigabytes of layers in buildah.
    Newer ones stay, since another checkout may be using them.
    """
    name = image.rpartition(":")[0]
    identity = run_buildah("images", "--quiet", image).split()[0]
    pinned = f"{name}:{today}-{identity}"
    run_buildah("tag", image, pinned)
    recent = (f"{name}:{today}-", f"{name}:{today - datetime.timedelta(days=1)}-")
    for known in run_buildah("images", "--format", "{{.Name}}:{{.Tag}}").split():
        if re.fullmatch(f"{re.escape(name)}:{_PINNED}", known) and not known.startswith(recent):
            remove(known)
    return pinned


def remove(image: str) -> None:
    """Remove a tag, with any containers that interrupted builds have left on its image."""
    try:
        run_buildah("rmi", image)
    except report.DevclusterError:
        # Not at once, because an image with another tag may have the container of a running build.
        run_buildah("rmi", "--force", image)


def base() -> str:
    """Make the base image, a Debian with Python, if it does not exist. Return the image's name."""
    if not shell.has("micromamba"):
        raise report.DevclusterError("micromamba is not installed; the images get Python from it")
    return _bootstrap("trixie", *(f"--customize-hook={command}" for command in _ADD_PYTHON))


def _bootstrap(suite: str, *additions: str) -> str:
    options = (*_BASE_OPTIONS, *additions, suite)
    key = hashlib.sha256(" ".join(options).encode()).hexdigest()[:12]
    name = f"localhost/fedtrain/base:{suite}-{key}"
    # A second base image would take the name, and no layer built on the first would be reused.
    with lock.alone("base image", seconds=1500):
        if not _exists(name):
            with report.step(f"making {name}"), tempfile.TemporaryDirectory() as folder:
                archive = pathlib.Path(folder) / "base.tar"
                shell.run("mmdebstrap", *options, archive, seconds=900)
                _commit(name, archive, command="/bin/bash")
    return name


def pause() -> str:
    """Make the pause image, a single program, if it does not exist. Return the image's name."""
    name = f"localhost/{settings.PAUSE_IMAGE}"
    if not _exists(name):
        with report.step(f"making {name}"), tempfile.TemporaryDirectory() as folder:
            program = pathlib.Path(folder) / "pause"
            shell.run(
                "gcc",
                "-std=gnu23",
                "-static",
                "-Os",
                "-s",
                "-o",
                program,
                settings.HERE / "pause.c",
            )
            _commit(name, program, command="/pause")
    return name


def build(wanted: Build) -> None:
    """Build a Dockerfile with the network of the host and the base image as BASE.

    buildah isolates the build with chroot, because the host may have no container runtime. pip uses
    the host's certificates and settings. Builds share pip's cache unless the Dockerfile says
    `--no-cache-dir`, as fedtrain's Dockerfiles do.
    """
    with tempfile.TemporaryDirectory() as folder:
        pip = pathlib.Path(folder) / "pip.conf"
        pip.write_text(pip_configuration(dict(os.environ)))
        options = ["--volume", f"{pip}:/etc/pip.conf:ro"]
        cache = settings.settings().cache / "pip"
        cache.mkdir(parents=True, exist_ok=True)
        options += ["--volume", f"{cache}:{_PIP_CACHE}"]
        if _CERTIFICATES.is_dir():
            options += ["--volume", f"{_CERTIFICATES}:{_CERTIFICATES}:ro"]
        if not any(argument.startswith("BASE=") for argument in wanted.arguments):
            options += ["--build-arg", f"BASE={base()}"]
        for argument in wanted.arguments:
            options += ["--build-arg", argument]
        if wanted.file is not None:
            options += ["--file", str(wanted.file)]
        if wanted.target is not None:
            options += ["--target", wanted.target]
        with report.step(f"building {wanted.tag}"):
            shell.stream(
                *("buildah", "bud", "--isolation", "chroot", "--network", "host", "--layers"),
                "--force-rm",  # or failed builds and stages without steps leave their containers
                *("--tag", wanted.tag, *options, str(wanted.context)),
                seconds=3600,
            )


def pip_configuration(environment: dict[str, str]) -> str:
    """pip's configuration file for a build; the host's variable PIP_X_Y becomes the setting x-y.

    pip's configuration file only has the settings that pip needs to reach its index. The setting
    find-links is left out, because a build cannot see the host's folders.
    """
    wanted = ("INDEX_URL", "EXTRA_INDEX_URL", "TRUSTED_HOST", "CERT", "PROXY", "DEFAULT_TIMEOUT")
    lines = ["[global]", f"cache-dir = {_PIP_CACHE}", "disable-pip-version-check = true"]
    for name in wanted:
        value = environment.get(f"PIP_{name}")
        if value:
            key = "timeout" if name == "DEFAULT_TIMEOUT" else name.lower().replace("_", "-")
            lines.append(f"{key} = {value}")
    return "\n".join(lines) + "\n"


def _exists(name: str) -> bool:
    return bool(run_buildah("images", "--quiet", "--filter", f"reference={name}").strip())


def _commit(name: str, content: pathlib.Path, *, command: str) -> None:
    """Make an image with one layer: the unpacked archive, or a single file."""
    container = run_buildah("from", "scratch").strip()
    try:
        run_buildah("add", container, content, "/")
        run_buildah("config", "--cmd", f'["{command}"]', container)
        run_buildah("commit", container, name)
    finally:
        run_buildah("rm", container)
