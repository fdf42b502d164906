"""The resources that a process may use, on Linux and on macOS."""

import os
import resource
from pathlib import Path

_MACOS_OPEN_FILES = 10240  # OPEN_MAX in <sys/syslimits.h>
_MEMORY_INFO = "/proc/meminfo"
_MEMORY_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


def count_cpus() -> int:
    """The number of CPUs on which this process may run."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def count_usable_cpus() -> int:
    """Like `count_cpus`, but at most what the container's CPU limit allows."""
    try:
        quota, period = Path("/sys/fs/cgroup/cpu.max").read_text().split()
        return max(1, min(count_cpus(), int(quota) // int(period)))
    except (OSError, ValueError):  # There is no such cgroup, or its quota is "max".
        return count_cpus()


def read_memory_limit() -> int:
    """The machine's memory, or the container's limit if that is lower."""
    sizes = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for path in _MEMORY_LIMITS:
        if os.access(path, os.R_OK) and (limit := Path(path).read_text().strip()).isdigit():
            sizes.append(int(limit))
    return min(sizes)


def read_available_memory() -> int | None:
    """The machine's free memory and the caches that Linux would give up, if it says so."""
    if not os.access(_MEMORY_INFO, os.R_OK):
        return None
    for line in Path(_MEMORY_INFO).read_text().splitlines():
        if line.startswith("MemAvailable:"):
            return int(line.split()[1]) * 1024
    return None


def raise_file_limit() -> None:
    """Let this process open as many files as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS has no hard limit, but may refuse a soft one above its own maximum.
    soft = max(soft, _MACOS_OPEN_FILES) if hard == resource.RLIM_INFINITY else hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
