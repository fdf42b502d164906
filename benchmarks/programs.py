"""Checks that the programs which a benchmark starts are installed, before it measures anything."""

from devcluster import packages, shell

DEBIAN_PACKAGES = {"ip": "iproute2", "nginx": "nginx-light", "openssl": "openssl"}


def require(*programs: str) -> None:
    """Exit with a message that names the missing programs and how to install them."""
    packages.extend_path()
    if missing := [program for program in programs if not shell.has(program)]:
        install = " ".join(dict.fromkeys(DEBIAN_PACKAGES[program] for program in missing))
        raise SystemExit(
            f"this benchmark needs {', '.join(missing)}; on Debian, run: apt-get install {install}"
        )
