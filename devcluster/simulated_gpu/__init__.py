"""Simulated GPUs, on which unchanged programs run torch's own CUDA code.

    python -m devcluster.simulated_gpu --count 2 --mib 24000 python train.py

runtime.c serves host memory as device memory, and kernels.py sends CUDA kernels to CPU kernels.
Tensors are ordinary CUDA tensors, so torch's real autocast, allocator, generators, DDP and FSDP2
run, and mixed devices, `.numpy()` and a full card raise errors. The simulation cannot show speed,
races between streams, a GPU's rounding, Triton kernels, NCCL, or processes that compete for one
card's memory. It uses private names of torch, so it needs the version in constraints.txt.
"""

import contextlib
import hashlib
import importlib
import os
import pathlib
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator

from devcluster import report, settings

HERE = pathlib.Path(__file__).parent.absolute()
MAX_CARDS = 16
PREFIX = "SIMULATED_GPU_"
LIBRARY = "libcuda.so.1"


def build_environment(
    count: int = 1,
    mib: int = 24000,
    hollow: bool = False,
    driver: int = 13020,
    capability: int = 89,
    real_nccl: bool = False,
) -> dict[str, str]:
    """This process's environment, changed so that a subprocess and its children see simulated GPUs.

    Args:
        count: The number of cards, all of which are visible.
        mib: The memory of each card.
        hollow: Allocate large tensors but never compute them, which is enough to measure the
            memory of a model of any size.
        driver: The newest CUDA version that the driver supports; 12080 is CUDA 12.8.
        capability: The cards' compute capability; 70 is a V100's, and 89 an RTX 4090's.
        real_nccl: Keep the real NCCL, which cannot run here, to see its errors at the start.
    """
    if not 0 <= count <= MAX_CARDS:
        raise report.DevclusterError(f"cannot simulate {count} GPUs; use 0 to {MAX_CARDS}")
    if mib < 1:
        raise report.DevclusterError(f"cannot simulate a GPU with {mib} MiB; use 1 or more")
    environment = dict(os.environ)
    environment.pop("CUDA_VISIBLE_DEVICES", None)
    preloaded = environment.get("LD_PRELOAD", "").replace(":", " ").split()
    others = [library for library in preloaded if not library.endswith(LIBRARY)]
    return environment | {
        "LD_PRELOAD": ":".join([str(build_library()), *others]),
        "TORCH_DISABLE_NATIVE_JIT": "1",  # torch would replace some kernels by Triton's
        f"{PREFIX}STARTUP": str(HERE / "startup"),
        f"{PREFIX}COUNT": str(count),
        f"{PREFIX}MIB": str(mib),
        f"{PREFIX}HOLLOW": str(int(hollow)),
        f"{PREFIX}DRIVER": str(driver),
        f"{PREFIX}CAPABILITY": str(capability),
        f"{PREFIX}REAL_NCCL": str(int(real_nccl)),
    }


def is_active() -> bool:
    """Whether this process runs under the simulation."""
    return f"{PREFIX}COUNT" in os.environ


def is_hollow() -> bool:
    """Whether this process runs under a simulation that does not compute large tensors."""
    return os.environ.get(f"{PREFIX}HOLLOW") == "1"


@contextlib.contextmanager
def compute_everything() -> Iterator[None]:
    """Let a hollow simulation compute tensors of any size, in a block or a decorated function.

    Use it around code that checks values. That code must make its own inputs, because the large
    tensors from before hold arbitrary values.
    """
    importlib.import_module("torch")  # startup/sitecustomize.py loads the kernels with it
    with importlib.import_module("_simulated_gpu.kernels").compute_everything():
        yield


def select_variables() -> dict[str, str]:
    """The variables that a subprocess needs to see this process's GPUs, simulated or real."""
    names = ("LD_PRELOAD", "LD_LIBRARY_PATH", "TORCH_DISABLE_NATIVE_JIT", "CUDA_VISIBLE_DEVICES")
    return {k: v for k, v in os.environ.items() if k in names or k.startswith(PREFIX)}


def build_library() -> pathlib.Path:
    """Compile runtime.c into the cache, unless it is there already, and return the library."""
    packages = pathlib.Path(sysconfig.get_path("purelib"))
    # NVIDIA's runtime package lacks the folder crt/ that its headers include, but Triton has it.
    includes = [packages / "nvidia/cu13/include", packages / "triton/backends/nvidia/include"]
    header, source = includes[0] / "driver_types.h", HERE / "runtime.c"
    if not header.exists():
        raise report.DevclusterError(
            f"the simulated GPU needs torch for CUDA 13, but {header} is missing; use `make shell`"
        )
    options = ["-std=gnu23", "-shared", "-fPIC", "-O1", "-pthread", f"-Wl,-soname,{LIBRARY}"]
    key = hashlib.sha256(source.read_bytes() + header.read_bytes() + repr(options).encode())
    library = settings.settings().cache / "bin" / f"simulated-gpu-{key.hexdigest()[:16]}" / LIBRARY
    if library.exists():
        return library
    if not shutil.which("cc"):
        raise report.DevclusterError("the simulated GPU needs a C compiler; install gcc")
    library.parent.mkdir(parents=True, exist_ok=True)
    # Several processes may compile at once. Each renames a whole file, so none loads half of one.
    with tempfile.TemporaryDirectory(dir=library.parent) as folder:
        compiled = pathlib.Path(folder) / LIBRARY
        command = ["cc", *options, *(f"-I{path}" for path in includes), str(source)]
        subprocess.run([*command, "-o", compiled], check=True, timeout=120)
        compiled.replace(library)
    return library
