"""The virtual environment of Flower and FLARE, and a clean environment for all processes."""

import hashlib
import importlib.util
import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

from benchmarks.federations.tasks import Task
from fedoperator.runtime.local_commands import inherited_env

REQUIREMENTS = Path(__file__).parent / "requirements.txt"

WORK = ("work.py", "modules.py")
"""Files that the benchmark copies beside the training scripts of fedtrain, Flower and FLARE."""


def peers() -> Path:
    """The path of `python` in a virtual environment with Flower and FLARE, which the first call
    creates.

    The virtual environment has the dependencies of Flower and FLARE, except torch, which takes
    gigabytes. torch comes from the environment that runs this benchmark; its folder is last on
    sys.path.
    """
    key = hashlib.sha256(sys.version.encode() + REQUIREMENTS.read_bytes()).hexdigest()[:16]
    cache = Path(os.environ.get("FEDTRAIN_CACHE") or "~/.cache/fedtrain").expanduser()
    folder = cache / f"rounds-peers-{key}"
    python = folder / "bin" / "python"
    if not (folder / "complete").exists():
        shutil.rmtree(folder, ignore_errors=True)
        print(f"creating {folder} (takes a minute)", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
        pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "-r", REQUIREMENTS], check=True)
        (folder / "complete").touch()
    # Write the path to torch each time: the environment that runs this benchmark may have moved.
    packages = next((folder / "lib").glob("python3*/site-packages"))
    (packages / "zz-torch.pth").write_text(f"{_our_packages()}\n")
    return python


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


def _our_packages() -> Path:
    torch = importlib.util.find_spec("torch")
    assert torch is not None
    assert torch.origin is not None
    return Path(torch.origin).parents[1]
