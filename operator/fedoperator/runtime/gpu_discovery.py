"""Finds the GPUs of this machine without torch, which the operator's package does not have."""

import ctypes
import itertools
import os
import re
import subprocess
import sys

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


def find_gpus() -> tuple[str, ...]:
    """The GPUs in CUDA_VISIBLE_DEVICES if it is set, and otherwise those of NVIDIA's driver."""
    if VISIBLE_ENV in os.environ:
        return parse_visible(os.environ[VISIBLE_ENV])
    return tuple(str(index) for index in range(count_devices()))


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
    except (OSError, subprocess.SubprocessError):
        return 0
    return int(found.stdout)
