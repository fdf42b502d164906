"""Check that this machine can run federation.yaml, before `make run` installs gigabytes for it.

python check.py
"""

import os
import sys
from pathlib import Path

import huggingface_hub
import yaml

GIB = 2**30
NEEDED_GIB = 5
WEIGHTS = "model.safetensors"
INSTEAD = "`make digits` trains a small model, which needs little memory and no Hub."

CONTAINER_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")
"""Where cgroup v2 and v1 show a container its limit."""


def measure_memory() -> int:
    """The bytes that new programs can use. Only Linux says how many are in use already."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    meminfo = Path("/proc/meminfo")
    for line in meminfo.read_text().splitlines() if meminfo.exists() else ():
        if line.startswith("MemAvailable:"):
            limits.append(int(line.split()[1]) * 1024)
    for file in map(Path, CONTAINER_LIMITS):
        if file.exists() and file.read_text().strip() != "max":
            limits.append(int(file.read_text()))
    return min(limits)


def find_problem(model: str, memory: int) -> str | None:
    if memory < NEEDED_GIB * GIB:
        return (
            f"The example needs {NEEDED_GIB} GiB of memory, but {memory / GIB:.1f} are available."
        )
    if isinstance(huggingface_hub.try_to_load_from_cache(model, WEIGHTS), str):
        return None
    try:
        huggingface_hub.get_hf_file_metadata(huggingface_hub.hf_hub_url(model, WEIGHTS), timeout=30)
    except Exception as error:  # the errors of its HTTP client differ between its versions
        return (
            f"The Hugging Face Hub cannot be reached to download {model} ({type(error).__name__}). "
            "Check your network, HF_ENDPOINT and HF_HUB_OFFLINE."
        )
    return None


if __name__ == "__main__":
    spec = yaml.safe_load(Path(__file__).with_name("federation.yaml").read_text())["spec"]
    if problem := find_problem(spec["model"]["base"]["hub"], measure_memory()):
        sys.exit(f"{problem}\n{INSTEAD}")
