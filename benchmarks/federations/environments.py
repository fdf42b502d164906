"""The virtual environment of Flower and FLARE, and a clean environment for all processes."""

import hashlib
import importlib.metadata
import importlib.util
import os
import re
import runpy
import shutil
import socket
import subprocess
import sys
from pathlib import Path

from benchmarks.federations.tasks import Task
from fedoperator.runtime.local_commands import inherited_env

REQUIREMENTS = Path(__file__).parent / "requirements.txt"
VENV_TOOL = Path(__file__).parents[2] / ".ci" / "venv"
PEERS_PYTHON = "python3.14"
"""FLARE refuses a newer Python, and Ray, which Flower's simulation needs, has no build for one."""
SHARED = ("torch", "transformers", "peft", "trl", "accelerate", "datasets")

WORK = ("work.py", "modules.py")
"""Files that the benchmark copies beside the training scripts of fedtrain, Flower and FLARE."""


def peers() -> Path:
    """The path of `python` in a virtual environment with Flower and FLARE, which the first call
    creates. It has the same versions of torch and the training libraries as this process."""
    shared = [f"{name}=={importlib.metadata.version(name)}" for name in SHARED]
    key = hashlib.sha256(repr((PEERS_PYTHON, shared, REQUIREMENTS.read_text())).encode())
    cache = Path(os.environ.get("FEDTRAIN_CACHE") or "~/.cache/fedtrain").expanduser()
    folder = cache / f"rounds-peers-{key.hexdigest()[:16]}"
    if not (folder / "complete").exists():
        if not shutil.which(PEERS_PYTHON):
            raise SystemExit(
                f"Flower and FLARE need {PEERS_PYTHON}; install it, and put it on PATH"
            )
        shutil.rmtree(folder, ignore_errors=True)
        print(f"creating {folder} (takes a few minutes)", file=sys.stderr)
        subprocess.run([PEERS_PYTHON, "-m", "venv", folder], check=True, timeout=300)
        install = runpy.run_path(str(VENV_TOOL))["install"]
        install(folder, ["--quiet", "--requirements", str(REQUIREMENTS), *shared])
        (folder / "complete").touch()
    return folder / "bin" / "python"


def warm_up(*, ours: str, theirs: str) -> None:
    """Import modules once, so that no system pays for a cold page cache or for bytecode."""
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    for python, modules in ((sys.executable, ours), (peers(), theirs)):
        command = [python, "-c", f"import {modules}"]
        subprocess.run(command, check=True, env=environment, timeout=900)


def leave_network() -> None:
    """Move this thread, and the processes that it starts, to a new network namespace."""
    try:
        os.unshare(os.CLONE_NEWNET)
    except PermissionError:
        raise SystemExit("this benchmark needs a network namespace; run it as root") from None
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=30)


def version(package: str) -> str:
    """The version that requirements.txt pins for a package."""
    found = re.search(rf"^{package}==(\S+)", REQUIREMENTS.read_text(), re.M)
    assert found is not None
    return found[1]


def clean(folder: Path, task: Task, *, ours: bool = False) -> dict[str, str]:
    """Copy `work.py` and its files into the folder; return the environment variables for the
    processes of a benchmark task.
    """
    (folder / "stamps").mkdir()
    for name in WORK:
        shutil.copy(Path(__file__).parent / name, folder)
    shutil.copy(digits(), folder)
    return isolate(folder, ours=ours) | task.environment


def isolate(folder: Path, *, ours: bool = False) -> dict[str, str]:
    """The environment variables for processes that keep all their files in `folder`."""
    environment = inherited_env()
    # Let Python cache compiled modules, as for users; otherwise each process compiles all modules.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    if not ours:
        environment.pop("PYTHONPATH", None)
    return {
        **environment,
        "BENCH_FOLDER": str(folder),
        "HOME": str(folder),
        "TMPDIR": str(folder),
    }


def digits() -> Path:
    """The path of scikit-learn's file with images of digits."""
    package = importlib.util.find_spec("sklearn")
    assert package is not None
    assert package.submodule_search_locations is not None
    return Path(package.submodule_search_locations[0], "datasets", "data", "digits.csv.gz")


def listens(port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(0.5)
        return probe.connect_ex(("127.0.0.1", port)) == 0
