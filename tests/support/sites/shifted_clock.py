"""Sets the clock of single processes ahead, while all other processes see the right time."""

import subprocess
from pathlib import Path

SOURCE = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*right)(clockid_t, struct timespec *);
    if (!right) right = dlsym(RTLD_NEXT, "clock_gettime");
    int result = right(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += SECONDS;
    return result;
}
"""


def ahead(home: Path, seconds: int) -> dict[str, str]:
    """The environment variables that set a process's clock ahead. home: the folder for the compiled
    library that changes the clock.
    """
    library = home / "clock.so"
    command = ["cc", "-shared", "-fPIC", f"-DSECONDS={seconds}", "-xc", "-", "-ldl", "-o", library]
    subprocess.run(command, input=SOURCE.encode(), check=True, timeout=60)
    return {"LD_PRELOAD": str(library)}
