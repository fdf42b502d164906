"""Recognizes the errors of CUDA and NCCL by their text, and says what to change.

The text is all that the launcher has of a script that fails before it enters `rounds`.
"""

import ctypes
import os
import re
from dataclasses import dataclass

GPUS_MISSING = "GPUsMissing"
OUT_OF_GPU_MEMORY = "OutOfGpuMemory"
NCCL_FAILED = "NCCLFailed"

NO_DRIVER = (
    "torch finds no NVIDIA driver; request a GPU in trainer.resources.limits, on k3s or RKE2 set "
    "trainer.runtimeClassName: nvidia, check that the node mounts libcuda.so.1 into a folder of "
    "LD_LIBRARY_PATH, and for AMD GPUs use torch for ROCm"
)
OLD_DRIVER = "the NVIDIA driver is too old for this torch; upgrade it (CUDA 13 needs 580 or later)"
CPU_BUILD = "this torch was built without GPU support; use an image with torch for CUDA or ROCm"
NO_KERNELS = (
    "this torch has no code for the GPU; select nodes with another GPU, or use another build "
    "(CUDA 13 needs a card newer than the V100)"
)
TOO_FEW = (
    "each rank needs a GPU of its own; lower trainer.processesPerNode (to 1 for a time-sliced "
    "GPU), request more GPUs, or check CUDA_VISIBLE_DEVICES"
)
NO_DEVICE = (
    "the driver offers no usable GPU; check trainer.resources.limits, CUDA_VISIBLE_DEVICES, and "
    "nvidia-smi on the node"
)
_ENV = "the trainer.env that this participant uses"
"""Its own list replaces the common one, so a variable in the other list would be lost."""

BROKEN_PATH = (
    f"in {_ENV}, try NCCL_P2P_DISABLE=1 for the GPUs of one node, NCCL_SOCKET_IFNAME or "
    "NCCL_IB_DISABLE=1 between nodes, and NCCL_DEBUG=INFO to see why"
)
ABORTED = (
    "a collective of NCCL timed out or failed; set trainer.hangTimeout to find a rank that hangs, "
    f"or NCCL_DEBUG=INFO in {_ENV}, to see NCCL's log"
)

_LAST_ERROR = r"(?:Last error: *\n|NCCL Last Error: )"
"""What precedes NCCL's own words, in torch's old backend and in the default one since 2.15."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A kind of failure: its reason, a pattern for the error's text, and the advice for users."""

    reason: str
    pattern: str
    advice: str

    def describe(self, error: str, location: str = "") -> str:
        """The message for this error. It leaves out the size of a failed allocation, which can
        tell the length of a record."""
        if self.reason == OUT_OF_GPU_MEMORY:
            return f"{self.advice}{location}"
        detail = re.search(rf"{_LAST_ERROR}(\S.*)", error)
        detail = detail or re.search(f"(?m)^(.*(?:{self.pattern}).*)", error)
        assert detail is not None, "the error is of this kind"
        return f"{self.advice}: {detail[1]}{location}"


_FAULTS = (
    Fault(
        OUT_OF_GPU_MEMORY,
        r"\bOutOfMemoryError: |(CUDA|HIP)( error:)? out of memory|CUBLAS_STATUS_ALLOC_FAILED"
        r"|Cuda failure (\d+ )?'out of memory'|Failed to CUDA [cm]alloc",
        "a GPU ran out of memory; in a recipe, lower maxLength or microBatchSize, or use adapters, "
        "quantization or fsdp; in a script, use smaller batches, activation checkpointing or FSDP",
    ),
    Fault(GPUS_MISSING, r"Found no NVIDIA driver", NO_DRIVER),
    Fault(
        GPUS_MISSING,
        r"NVIDIA driver on your system is too old|CUDA driver version is insufficient",
        OLD_DRIVER,
    ),
    Fault(GPUS_MISSING, r"Torch not compiled with CUDA enabled", CPU_BUILD),
    Fault(GPUS_MISSING, r"no kernel image is available", NO_KERNELS),
    Fault(GPUS_MISSING, r"invalid device ordinal", TOO_FEW),
    Fault(
        GPUS_MISSING,
        r"No (CUDA|HIP) GPUs are available|only supported with GPUs, no GPUs found"
        r"|CUDA driver initialization failed|is/are busy or unavailable",
        NO_DEVICE,
    ),
    Fault(
        NCCL_FAILED,
        r"Duplicate GPU detected|Multiple Ranks are using the same GPU",  # before and since 2.30
        "two ranks use the same GPU; call torch.cuda.set_device with LOCAL_RANK in the script, or "
        "lower trainer.processesPerNode",
    ),
    Fault(
        NCCL_FAILED,
        r"Error while creating shared memory segment",
        "NCCL has no room in /dev/shm; raise trainer.sharedMemory, e.g. to 8Gi",
    ),
    Fault(
        NCCL_FAILED,
        r"no socket interface found|Failed to get NCCL unique ID: invalid usage",
        "NCCL finds no network interface; check NCCL_SOCKET_IFNAME in trainer.env",
    ),
    Fault(
        NCCL_FAILED,
        # A lost peer causes system and internal errors too, but then their detail is about the
        # network, or missing.
        r"nccl(UnhandledCudaError|InvalidUsage|InvalidArgument):"
        r"|(unhandled cuda error|invalid usage|invalid argument) \(run with NCCL_DEBUG"
        r"|(nccl(System|Internal)Error:|unhandled system error|to the NCCL developers).*\s*"
        rf"{_LAST_ERROR}(?!.*(?i:socket|connect|peer|remote|proxy|completion))\S",
        f"NCCL failed on this node; to see why, set NCCL_DEBUG=INFO in {_ENV}",
    ),
)


def add_nccl_detail(error: str) -> str:
    """Add NCCL's own words to the text of an error that this process has just had, if it lacks
    them. torch's new backend leaves them out if NCCL fails to start."""
    if not re.search(r"Failed to (get|initialize) NCCL", error) or re.search(_LAST_ERROR, error):
        return error
    try:
        get_last_error = ctypes.CDLL("libnccl.so.2", os.RTLD_NOLOAD).ncclGetLastError
    except OSError, AttributeError:  # this torch has NCCL built in, or uses AMD's RCCL
        return error
    get_last_error.restype = ctypes.c_char_p
    return f"{error}\nNCCL Last Error: {get_last_error(None).decode(errors='replace')}"


def find_fault(error: str) -> Fault | None:
    """The fault that an error's text, which begins with the name of its class, reports."""
    return next((fault for fault in _FAULTS if re.search(fault.pattern, error)), None)
