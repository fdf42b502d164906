"""Install the programs of `release/tools.txt` into a virtual environment in the cache."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

ROOT = Path(__file__).parents[1]
WANTED = ROOT / "release" / "tools.txt"


def folder() -> Path:
    """Return the folder of the virtual environment, named by a hash of tools.txt and of Python's
    minor version."""
    key = hashlib.sha256(f"{sys.version_info[:2]}{WANTED.read_text()}".encode()).hexdigest()[:16]
    cache = Path(os.environ.get("FEDTRAIN_CACHE") or "~/.cache/fedtrain").expanduser()
    return cache / f"release-{key}"


def installed() -> bool:
    """Whether the virtual environment is complete, and the Python that created it still exists."""
    return (folder() / "complete").exists() and (folder() / "bin" / "python").exists()


def program(name: str) -> Path:
    """Install a program if it is missing, and return its path. Raises CalledProcessError."""
    place = folder()
    place.parent.mkdir(parents=True, exist_ok=True)
    with open(
        f"{place}.lock", "w"
    ) as lock:  # two processes at once would delete each other's files
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not installed():
            shutil.rmtree(place, ignore_errors=True)
            venv.create(place, with_pip=True)
            install = ["install", "--quiet", "--disable-pip-version-check", "-r", WANTED]
            subprocess.run([place / "bin" / "python", "-m", "pip", *install], check=True)
            (place / "complete").touch()
    return place / "bin" / name
