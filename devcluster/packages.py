"""Installs the Debian packages that the cluster and the images need, if they are missing."""

import collections.abc
import os
import pathlib

from devcluster import report, shell

# Debian package → a program or a file that exists if the package is installed.
NEEDED = {
    "mmdebstrap": "mmdebstrap",
    # Ubuntu lacks the keys with which mmdebstrap verifies the base image's packages.
    "debian-archive-keyring": "/usr/share/keyrings/debian-archive-keyring.gpg",
    "buildah": "buildah",
    "docker-registry": "docker-registry",
    "containernetworking-plugins": "/usr/lib/cni/ptp",
    "iproute2": "ip",
    "iptables": "iptables",
    "nftables": "nft",
    "conntrack": "conntrack",
    "openssl": "openssl",
    "gcc": "gcc",
    "libc6-dev": "/usr/include/stdio.h",
    "libseccomp-dev": "/usr/include/seccomp.h",
    "pkg-config": "pkg-config",
    "prometheus": "promtool",
}
BROWSER = {"chromium": "chromium"}
"""What only the tests of web pages need."""
SERVICES = ("docker-registry", "nginx", "prometheus", "prometheus-node-exporter")
"""Services that Debian starts when it installs docker-registry, nginx-light or prometheus."""
UNITS = pathlib.Path("/lib/systemd/system")
SYSTEMD = pathlib.Path("/run/systemd/system")
"""A folder that exists if systemd runs."""
LOCK_LIMIT = 10 * 60.0


def _present(mark: str) -> bool:
    return pathlib.Path(mark).exists() if mark.startswith("/") else shell.has(mark)


def _services() -> set[str]:
    return {service for service in SERVICES if (UNITS / f"{service}.service").exists()}


def extend_path() -> None:
    """Add the folders of administrators' programs to PATH: sudo may keep a user's PATH without
    them."""
    path = os.environ.get("PATH", "").split(":")
    missing = [f for f in ("/usr/local/sbin", "/usr/sbin", "/sbin") if f not in path]
    os.environ["PATH"] = ":".join(path + missing)


def run_apt(*arguments: str, seconds: float) -> None:
    """Run apt-get, and try again while another program, such as a new machine's first upgrade,
    holds one of its locks. Raises DevclusterError.

    apt's own DPkg::Lock::Timeout does not cover the locks of the package lists and the downloads.
    """
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C"}

    def has_run() -> bool:
        try:
            shell.run("apt-get", *arguments, seconds=seconds, environment=environment)
        except report.DevclusterError as error:
            if "Could not get lock" not in str(error):
                raise
            return False
        return True

    report.wait_for("apt's lock", has_run, seconds=LOCK_LIMIT)


def ensure(needed: collections.abc.Mapping[str, str] = NEEDED) -> None:
    """Install missing packages, and disable the services that come with them.

    `ensure` does not disable services that were installed before.
    """
    extend_path()
    missing = [package for package, mark in needed.items() if not _present(mark)]
    if not missing:
        return
    if not shell.has("apt-get"):
        raise report.DevclusterError(f"install the equivalents of {', '.join(missing)} first")
    earlier = _services()
    with report.step(f"installing {', '.join(missing)}"):
        run_apt("update", seconds=300)
        run_apt("install", "-y", "--no-install-recommends", *missing, seconds=900)
    if SYSTEMD.exists() and shell.has("systemctl"):
        # Debian starts the services of a new package at once. Services like docker-registry would
        # use ports and memory that the cluster needs.
        for service in sorted(_services() - earlier):
            shell.run("systemctl", "disable", "--now", service)
