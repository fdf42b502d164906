"""Compiles kernel.c into a shared library.

    python3 compiler.py     # write libkernel.so next to this file, with $CC or cc

It needs only the standard library, because hatch_build.py and the Dockerfile run it without numpy.
"""

import os
import shlex
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

SOURCE = Path(__file__).with_name("kernel.c")
LIBRARY = Path(__file__).with_name("libkernel.so")
FLAGS = ("-std=c23", "-O3", "-ffp-contract=off", "-fPIC", "-shared")


def compile_library(library: Path = LIBRARY, check: Callable[[Path], object] | None = None) -> None:
    """Compile kernel.c, pass the new file's path to `check`, and move the new file to `library`.

    The same source and compiler always give a library with the same bytes. Raises OSError if the
    compiler is missing or a file cannot be written, CalledProcessError if the compiler fails, and
    the errors of `check`. After an error, the old library stays in place.
    """
    compiler = shlex.split(os.environ.get("CC", "")) or ["cc"]
    command = [*compiler, *FLAGS, "-o", LIBRARY.name, str(SOURCE)]
    # Replace the library by a rename, so that running aggregators can keep using the old file
    with tempfile.TemporaryDirectory(prefix=f"{LIBRARY.name}.", dir=library.parent) as folder:
        subprocess.run(command, cwd=folder, check=True, stdin=subprocess.DEVNULL)
        made = Path(folder, LIBRARY.name)
        if check is not None:
            check(made)
        made.replace(library)


if __name__ == "__main__":
    compile_library()
