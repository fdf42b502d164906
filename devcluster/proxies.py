"""Provides nginx and Traefik, which only the release tests put before a gateway."""

import shutil

from devcluster import download, lock, packages, report, shell

NGINX = {"nginx-light": "nginx"}
"""The Debian package, as in `packages.NEEDED`."""

TRAEFIK = ("traefik==3.7.1",)
"""The package of conda-forge, because Debian has none."""


def find_traefik() -> str | None:
    """The path of the downloaded Traefik, or else of one on the PATH."""
    folder = download.find(TRAEFIK)
    return shutil.which("traefik") if folder is None else str(folder / "traefik")


def ensure() -> None:
    """Install the proxies that are missing. Raises DevclusterError, so that no test skips."""
    packages.ensure(NGINX)
    with lock.alone("programs", seconds=download.LIMIT):
        if find_traefik() is not None:
            return
        if not shell.has("micromamba"):
            raise report.DevclusterError(
                "the release tests need Traefik; put it on the PATH, or install micromamba"
            )
        download.install_packages(TRAEFIK, "Traefik from conda-forge, 90 MB")
