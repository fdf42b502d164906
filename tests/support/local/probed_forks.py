"""Runs small programs as the SFT recipe or as scripts, in forks or in new processes."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from fedoperator.runtime import processes
from fedoperator.runtime.fork_servers import ForkServers
from fedtrain.supervisor.fork_client import ForkOffer
from tests.support.forking.programs import REAL
from tests.support.local.federation import PATHS

_HOOKS = """
import importlib, os, sys, threading, time
from importlib.util import spec_from_file_location

class Finder:
    def find_spec(self, name, path, target=None):
        if name == "torch.cuda.graphs":  # `torch.cuda` is being imported, and has called nothing
            for call in ("_cuda_getDeviceCount", "_cuda_init"):
                if hasattr(sys.modules["torch._C"], call):
                    note_calls(sys.modules["torch._C"], call)
        if name == "fedtrain.recipes.sft.__main__":
            return spec_from_file_location(name, os.environ["FEDTRAIN_PROGRAM"])

def note_calls(module, name):
    call = getattr(module, name)
    setattr(module, name, lambda: gpu_calls.append(name) or call())

def note_read(self, name, read=os._Environ.__getitem__):
    variables_read.add(os.fsdecode(name))
    return read(self, name)

sys.meta_path.insert(0, Finder())
variables_read = set()
gpu_calls = []
if "fedtrain.recipes.sft" in sys.orig_argv and "-c" not in sys.orig_argv:
    print("a library warns", file=sys.stderr)
if "fedtrain.fork_server" in sys.orig_argv:
    os._Environ.__getitem__ = note_read
    with open("servers", "a") as file:
        print(os.getpid(), file=file)
    exec(os.environ.get("IN_SERVER", ""))
"""

_LAUNCHER = """
import os, sys
from fedtrain.supervisor.process import ProcessGroup

with ProcessGroup(dict(os.environ)) as group:
    code = group.run([sys.executable, *sys.argv[1:]])
    print("exit", code, repr(group.tail()[-30:]))
"""

_PRELUDE = """
import json, os, signal, subprocess, sys, time

def report(**values):
    path = os.environ["FEDTRAIN_PROGRAM"] + ".json"
    with open(path + ".new", "w") as file:
        json.dump(values | {"is_fork": "fedtrain.fork_server" in sys.orig_argv}, file)
    os.rename(path + ".new", path)
"""

STATE = """
import resource
status = dict(line.split(":", 1) for line in open("/proc/self/status"))
kept = ("SigBlk", "Umask", "Threads", "Cpus_allowed")
own = ("FEDTRAIN_PROGRAM", "FEDTRAIN_OUTCOME", "FEDTRAIN_LOCAL", "TORCHINDUCTOR_CACHE_DIR")
# Importing torch 2.9 adds a temporary folder to the path, as it would in a new process.
templates = sys.modules.get("torch.distributed.nn.jit.instantiator")
of_torch = getattr(templates, "INSTANTIATED_TEMPLATE_DIR_PATH", None)
report(
    status={name: status[name] for name in kept},
    environment={name: value for name, value in os.environ.items() if name not in own},
    handlers=[str(signal.getsignal(number)) for number in signal.valid_signals()],
    limits=open("/proc/self/limits").read(),
    files=sorted(os.listdir("/proc/self/fd")),
    input=os.readlink("/proc/self/fd/0"),
    folder=os.getcwd(),
    path=[folder for folder in sys.path if folder != of_torch],
    arguments=sys.argv[1:],
    leads_group=os.getpgrp() == os.getpid(),
)
"""

DRAWS = """
import multiprocessing, random, tempfile
import numpy as np, torch
from fedtrain.identity.keys import SecretKey
from fedtrain.privacy.dpsgd.randomness import SecretStream, draw_key

report(
    python=random.random(),
    numpy=np.random.random(),
    torch=torch.rand(2).tolist(),
    noise=SecretStream(draw_key()).draw_subset(200, 0.5).tolist(),
    key=SecretKey.generate("same").line,
    multiprocessing=multiprocessing.current_process().authkey.hex(),
    temporary_name=tempfile.mktemp(),
)
"""

SECRETS = """
def has_in_memory(start, end):
    '''Search for two halves, so that the search does not find its own argument.'''
    import re
    pattern = re.compile(re.escape(start) + b"()" + re.escape(end))
    with open("/proc/self/mem", "rb", 0) as memory:
        for line in open("/proc/self/maps").readlines():
            if line.split()[1] == "rw-p":
                low, high = (int(part, 16) for part in line.split()[0].split("-"))
                if pattern.search(os.pread(memory.fileno(), high - low, low)):
                    return True
    return False

report(found=[name for name in ("north", "south", "east") if has_in_memory(b"of-", name.encode())])
"""


class Task:
    """A launcher whose program may call `report(NAME=VALUE)`."""

    def __init__(self, launcher: subprocess.Popen[bytes], program: Path, marker: str) -> None:
        self.launcher, self.marker = launcher, marker
        self.report_file = program.with_name(f"{program.name}.json")
        self._log = program.with_suffix(".log")

    def read_log(self) -> str:
        """Wait for the launcher. Its last line has the program's exit code and last words."""
        assert self.launcher.wait(120) == 0, self._log.read_text()
        return self._log.read_text()

    def read_report(self) -> dict[str, Any]:
        log = self.read_log()
        assert self.report_file.exists(), log
        return json.loads(self.report_file.read_text())


class ProbedForks:
    def __init__(self, folder: Path) -> None:
        self.folder, self.marker = folder, str(folder / "children")
        self.servers = ForkServers(self.marker, limit=2)
        (folder / "sitecustomize.py").write_text(_HOOKS)
        (folder / "servers").touch()
        self._count = 0
        self._environment = os.environ | REAL | {"OMP_NUM_THREADS": "1"}
        self._environment["PYTHONPATH"] = os.pathsep.join([PATHS, str(folder)])

    def start(
        self,
        code: str,
        *,
        forks: bool = True,
        head: str | None = None,
        offer: ForkOffer | None = None,
        **variables: str,
    ) -> Task:
        """With a `head`, the code runs as a script that begins with it, and not as the recipe."""
        self._count += 1
        program = self.folder / f"task{self._count}.py"
        program.write_text(_PRELUDE + code)
        words = ["-u", "-m", "fedtrain.recipes.sft", "--lora"]
        if head is not None:
            run = "exec(open(os.environ['FEDTRAIN_PROGRAM']).read())"
            (self.folder / "train.py").write_text(f"{head}\nimport os\n{run}\n")
            words = ["train.py", "--flag"]
        command = processes.Command(
            arguments=[sys.executable, "-c", _LAUNCHER, *words],
            environment=self._environment | {"FEDTRAIN_PROGRAM": str(program)} | variables,
            folder=self.folder,
            log=program.with_suffix(".log"),
        )
        marker = f"{self.marker}/{program.stem}"
        if not forks:
            return Task(processes.start(command, marker), program, marker)
        return Task(self.servers.start(command, marker, offer or ForkOffer()), program, marker)

    def list_servers(self) -> list[int]:
        """The pids of all servers that have started."""
        return [int(line) for line in (self.folder / "servers").read_text().split()]

    def close(self) -> None:
        self.servers.stop()
        processes.kill(self.marker)
