"""Runs a command in Debian's User-Mode Linux, which has the kernel's own NFS and SMB clients.

    python -m tests.support.shares.guest FOLDER COMMAND...

The guest sees this machine's files read-only, except for FOLDER, in which the command starts. Its
only network is its own loopback, on which `init.sh` serves and mounts the shares.
"""

import contextlib
import os
import secrets
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from devcluster import lock, packages, settings, shell

ROOT = Path(__file__).parents[3]
BOOT_SECONDS = 180
PACKAGES = (
    *("user-mode-linux", "kmod", "e2fsprogs", "iproute2", "netbase"),
    *("nfs-kernel-server", "samba", "cifs-utils"),
)


def unpack_packages() -> Path:
    """The folder with PACKAGES and the dependencies that this machine lacks.

    They are not installed, because Debian would start their servers on this machine.
    """
    folder = settings.settings().cache / "guest"
    with lock.alone("guest", seconds=1200):
        if folder.exists():
            return folder
        with tempfile.TemporaryDirectory(dir=folder.parent) as archives:
            options = ["--download-only", "--reinstall", "--no-install-recommends", "-y"]
            options += ["-o", f"Dir::Cache::archives={archives}"]
            packages.run_apt("update", seconds=300)
            packages.run_apt("install", *options, *PACKAGES, seconds=900)
            files = Path(archives, "files")
            for archive in Path(archives).glob("*.deb"):
                shell.run("dpkg", "--extract", archive, files)
            files.rename(folder)
    return folder


def run(folder: Path, *command: str | Path, seconds: int = 900) -> str:
    """Boot a guest with empty shares, and return what the command prints. It must succeed.

    While it runs, its output is in the files `stdout` and `stderr` of `folder`.
    """
    packages.extend_path()
    unpacked = unpack_packages()
    variables = {
        "UNPACKED": str(unpacked),
        "FOLDER": str(folder),
        "COMMAND": shlex.join(["timeout", "-v", "-k10", str(seconds), *map(str, command)]),
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{ROOT}/operator:{ROOT}/trainer:{ROOT}",
    }
    code = folder / "exit-code"
    code.unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as state:
        lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
        Path(state, "variables").write_text("\n".join(lines))
        console = _boot(unpacked / "usr/bin/linux.uml", Path(state), seconds + BOOT_SECONDS)
    assert code.exists(), f"the guest crashed:\n{console}"
    printed = (folder / "stdout").read_text()
    assert int(code.read_text()) == 0, console + printed + (folder / "stderr").read_text()
    return printed


@contextlib.contextmanager
def allow_large_processes() -> Iterator[None]:
    """Raise this machine's vm.max_map_count for a while, which needs root.

    Each page of a guest's process may take a mapping here, so Debian's default of 65,530 gets a
    process killed while it imports Transformers.
    """
    setting = Path("/proc/sys/vm/max_map_count")
    before = setting.read_text()
    setting.write_text(str(max(int(before), 1 << 20)))
    try:
        yield
    finally:
        setting.write_text(before)


def _boot(kernel: Path, state: Path, seconds: int) -> str:
    """Run the kernel until it powers off, and return the text of its console."""
    with (state / "disk").open("wb") as disk:
        disk.truncate(2 << 30)
    options = ["mem=3500M", f"uml_dir={state}", f"ubd0={state}/disk"]
    options += ["quiet", "con=null", "con0=null,fd:1", "root=/dev/root", "rootfstype=hostfs", "ro"]
    options += [f"init={Path(__file__).with_name('init.sh')}", f"VARIABLES={state}/variables"]
    # The kernel traces each system call of the guest, which is faster if both share one core.
    core = secrets.choice(list(os.sched_getaffinity(0)))
    with subprocess.Popen(
        ["taskset", "--cpu-list", str(core), kernel, *options],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,  # because the kernel signals its process group when it ends
    ) as process:
        try:
            return process.communicate(timeout=seconds)[0]
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


if __name__ == "__main__":
    print(run(Path(sys.argv[1]).resolve(), *sys.argv[2:]), end="")
