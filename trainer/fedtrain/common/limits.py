"""The resources that a process may use, on Linux and on macOS."""

import os
import resource
from collections.abc import Iterator
from pathlib import Path, PurePath

_CPU_LIMIT_FILES = (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us"))  # cgroup v2 and v1
_MACOS_OPEN_FILES = 10240  # OPEN_MAX in <sys/syslimits.h>
_MEMORY_INFO = "/proc/meminfo"
_MEMORY_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


def count_cpus() -> int:
    """The number of CPUs on which this process may run."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def count_usable_cpus() -> int:
    """Like `count_cpus`, but at most what the CPU limit of a container or systemd unit allows."""
    found = [_read_cpu_limit(folder) for folder in _list_cpu_cgroups()]
    return min([count_cpus(), *filter(None, found)])


def _list_cpu_cgroups() -> Iterator[Path]:
    """This process's cgroups and their ancestors. A container may see its own one as the root."""
    try:
        lines = os.fsdecode(Path("/proc/self/cgroup").read_bytes()).splitlines()
    except OSError:  # There is no /proc.
        lines = []
    root = Path("/sys/fs/cgroup")
    yield root
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if controllers and "cpu" not in controllers.split(","):
            continue
        mount = root / "cpu" if controllers else root  # cgroup v2 names no controllers
        own = PurePath(path.lstrip("/"))
        yield from (mount / folder for folder in (own, *own.parents))


def _read_cpu_limit(cgroup: Path) -> int | None:
    """The whole cores that a cgroup allows, at least one, or None if it has no limit."""
    for names in _CPU_LIMIT_FILES:
        try:
            text = " ".join((cgroup / name).read_text() for name in names)
            quota, period = map(int, text.split())
        except OSError, ValueError:  # There are no such files, or the quota is "max".
            continue
        if quota > 0:
            return max(1, quota // period)
    return None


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
