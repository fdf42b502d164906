"""Finds the GPUs of this machine. The operator's package has no torch, so other processes ask."""

import ctypes
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

VISIBLE_ENV = "CUDA_VISIBLE_DEVICES"

_DRIVER = "libcuda.so.1"
_DEVICE = re.compile(r"[0-9]+|(GPU|MIG)-\S+")
_COUNT_DEVICES = f"""
import ctypes
driver, count = ctypes.CDLL({_DRIVER!r}), ctypes.c_int()
has_failed = driver.cuInit(0) or driver.cuDeviceGetCount(ctypes.byref(count))
print(0 if has_failed else count.value)
"""
_DRIVER_SECONDS = 120.0
"""Without persistence mode, the driver takes some seconds to start each card."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Card:
    """A GPU. Until torch has inspected it, only its name is known, and it counts as usable.

    Attributes:
        name: its entry in CUDA_VISIBLE_DEVICES.
        memory, free: its bytes, and those that other programs leave.
        is_shareable: whether its compute mode allows several processes.
        problem: why torch cannot use it.
    """

    name: str
    model: str = ""
    memory: int = 0
    free: int | None = None
    has_bf16: bool = True
    is_shareable: bool = False
    problem: str = ""


def find_gpus() -> tuple[str, ...]:
    """The GPUs in CUDA_VISIBLE_DEVICES if it is set, and otherwise those of NVIDIA's driver."""
    if VISIBLE_ENV in os.environ:
        return parse_visible(os.environ[VISIBLE_ENV])
    return tuple(str(index) for index in range(count_devices()))


def explain_absence() -> str:
    """Why `find_gpus` finds none."""
    if VISIBLE_ENV in os.environ:
        return f"{VISIBLE_ENV} lists no GPU"
    if os.path.exists("/dev/kfd"):
        return "no NVIDIA GPU was found (a torch for ROCm uses AMD's instead)"
    return "no NVIDIA GPU was found"


def inspect_cards(
    gpus: Sequence[str], environment: Mapping[str, str], warn: Callable[[str], None]
) -> tuple[Card, ...]:
    """What the torch of `torchrun` says about these GPUs, which takes some seconds."""
    unknown = tuple(Card(name=name) for name in gpus)
    torchrun = shutil.which("torchrun", path=environment["PATH"])
    if not gpus or torchrun is None:
        return unknown
    python = shutil.which("python", path=os.path.dirname(torchrun)) or sys.executable
    try:
        found = subprocess.run(
            [python, "-P", "-m", "fedtrain.participant.card_report"],
            env={**environment, VISIBLE_ENV: ",".join(gpus)},
            capture_output=True,
            check=True,
            timeout=_DRIVER_SECONDS,
        )
        report = json.loads(found.stdout.strip().rpartition(b"\n")[2])
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        warn(f"the GPUs could not be inspected, so tasks get them unchecked: {error}")
        return unknown
    if report["problem"]:
        return tuple(Card(name=name, problem=report["problem"]) for name in gpus)
    # Of several MIG slices, a process may see only the first.
    seen = [Card(name=name, **card) for name, card in zip(gpus, report["cards"], strict=False)]
    return (*seen, *unknown[len(seen) :])


def parse_visible(text: str) -> tuple[str, ...]:
    """The indices, UUIDs or MIG names in a value of CUDA_VISIBLE_DEVICES. As in CUDA, the list ends
    before the first invalid entry, such as -1."""
    entries = (entry.strip() for entry in text.split(","))
    return tuple(dict.fromkeys(itertools.takewhile(_DEVICE.fullmatch, entries)))


def count_devices() -> int:
    """How many GPUs the driver shows a new process, or 0 if it is missing or broken."""
    try:
        ctypes.CDLL(_DRIVER)
        # `cuInit` starts threads and holds the devices open, so it gets a process of its own.
        command = [sys.executable, "-I", "-S", "-c", _COUNT_DEVICES]
        found = subprocess.run(command, capture_output=True, check=True, timeout=_DRIVER_SECONDS)
    except OSError, subprocess.SubprocessError:
        return 0
    return int(found.stdout)
