"""Compiles the kernel when a wheel is built, for `pip install` and `make wheel`.

A wheel with the compiled kernel is for one platform and any Python 3. Without a C compiler, the
build prints one line and makes a wheel for all platforms, with which numpy does its work. An
editable install uses the library that the build leaves in the checkout.
"""

import re
import runpy
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging import tags

FOLDER = "trainer/fedtrain/kernel"


class KernelHook(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # The build has no numpy, so it runs compiler.py, which needs none
        compiling = runpy.run_path(str(Path(self.root, FOLDER, "compiler.py")))
        try:
            compiling["compile_library"]()
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"fedtrain is built without its compiled kernel: {error}", file=sys.stderr)
            return
        if version == "standard":
            library: Path = compiling["LIBRARY"]
            build_data["artifacts"].append(f"/{FOLDER}/{library.name}")
            build_data["pure_python"] = False
            build_data["tag"] = f"py3-none-{platform_of(library.read_bytes())}"


def platform_of(library: bytes) -> str:
    """The wheel's platform: on Linux with glibc, manylinux with the oldest glibc that the library
    can use."""
    native = next(tags.platform_tags())
    if sys.platform != "linux" or "musl" in str(sysconfig.get_config_var("HOST_GNU_TYPE")):
        return native
    needed = [int(minor) for minor in re.findall(rb"GLIBC_2\.(\d+)", library)]
    machine = sysconfig.get_platform().removeprefix("linux-")
    return f"manylinux_2_{max([17, *needed])}_{machine}"
