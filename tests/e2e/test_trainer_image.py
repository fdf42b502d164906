"""Tests that the trainer image has what torch needs on a GPU, beside the node's driver."""

import pathlib

import pytest

from devcluster import simulated_gpu, stack

pytestmark = [pytest.mark.cluster, pytest.mark.release]

DOCKERFILE = """
ARG TRAINER
FROM ${TRAINER}
# GKE mounts the driver here, and does not tell the dynamic linker's cache.
COPY libcuda.so.1 /usr/local/nvidia/lib64/
COPY check.py .
RUN python check.py
"""

CHECK = """
import ctypes, os, pathlib, sys

from triton.backends.nvidia import driver

assert os.getuid() != 0
for library in ("libcuda.so.1", "libibverbs.so.1", "libmlx5.so.1", "librdmacm.so.1"):
    ctypes.CDLL(library)
# The simulated driver lacks the functions that launch a kernel, which this check never calls.
sys.setdlopenflags(os.RTLD_LAZY)
assert callable(driver.CudaUtils().launch)
(helper,) = pathlib.Path.home().glob(".triton/cache/*/cuda_utils*.so")
"""


def test_in_an_image_built_from_the_trainers_triton_compiles_its_helper(tmp_path: pathlib.Path):
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    (tmp_path / "check.py").write_text(CHECK)
    (tmp_path / "libcuda.so.1").write_bytes(simulated_gpu.build_library().read_bytes())
    stack.build_on_trainer(tmp_path)  # the build fails unless the check passes
