"""Errors of CUDA and NCCL get a reason of their own, whether a rank or only the log reports them.

The texts are put together from the format strings of torch 2.15 and NCCL 2.30.
"""

import signal

import pytest

from fedtrain.contract import Exit, Role
from fedtrain.supervisor import outcome
from fedtrain.supervisor.outcome import CommandResult, Verdict, decide_verdict

SYSTEM = (
    "ncclSystemError: System call (e.g. socket, malloc) or external library call failed or device "
    "error. "
)
USAGE = "ncclInvalidUsage: This usually reflects invalid usage of NCCL library."
CUDA = "ncclUnhandledCudaError: Call to CUDA function failed."
REMOTE = (
    "ncclRemoteError: A call failed possibly due to a network error or a remote process exiting "
    "prematurely."
)
SYSTEM_2 = "unhandled system error (run with NCCL_DEBUG=INFO for details)"
USAGE_2 = "invalid usage (run with NCCL_DEBUG=WARN for details)"
CUDA_2 = "unhandled cuda error (run with NCCL_DEBUG=INFO for details)"
FULL_SHM = (
    "Error while creating shared memory segment /dev/shm/nccl-Ab12Cd (size 9637888), error: "
    "No space left on device (28)"
)


def an_error(kind: str, text: str) -> Exception:
    """An error with the name of one of torch's classes, which is all that fedtrain looks at."""
    return type(kind, (RuntimeError,), {})(text)


def nccl(kind: str, detail: str) -> Exception:
    head = "NCCL error in: NCCLUtils.cpp:93, see below, NCCL version 2.30.7"
    return an_error("DistBackendError", f"{head}\n{kind}\nLast error:\n{detail}")


def nccl2(result: str, detail: str) -> Exception:
    """As the default backend since torch 2.15 words it."""
    return RuntimeError(f"NCCL AllReduce failed: {result} \nNCCL Last Error: {detail}")


def from_rank(error: Exception, **known: bool) -> Verdict:
    outcomes = [outcome.from_exception(error, 0)]
    return decide_verdict(
        CommandResult(role=Role.TRAIN, code=1, outcomes=outcomes, nodes=2, **known)
    )


def from_log(error: Exception, **known: bool) -> Verdict:
    lines = f"Traceback (most recent call last):\ntorch.{type(error).__name__}: {error}".split("\n")
    tail = "".join(f"[rank1]: {line}\n" for line in lines) + "x.ChildFailedError: \n"
    return decide_verdict(CommandResult(role=Role.TRAIN, code=1, tail=tail, nodes=2, **known))


FULL = an_error("OutOfMemoryError", "CUDA out of memory. Tried to allocate 222.00 MiB. GPU 0 has")
FULL_IN_NCCL = nccl(CUDA, "Failed to CUDA calloc 222000 bytes")
FAULTS = [
    (FULL, "OutOfGpuMemory", "microBatchSize"),
    (FULL_IN_NCCL, "OutOfGpuMemory", "smaller batches"),
    (an_error("AcceleratorError", "CUDA error: out of memory"), "OutOfGpuMemory", "fsdp"),
    (nccl(USAGE, "Multiple Ranks are using the same GPU/Partition."), "NCCLFailed", "set_device"),
    (nccl(USAGE, "Duplicate GPU detected : rank 0 and rank 1"), "NCCLFailed", "set_device"),
    (nccl(SYSTEM, FULL_SHM), "NCCLFailed", "sharedMemory"),
    (nccl(USAGE, "Bootstrap : no socket interface found"), "NCCLFailed", "NCCL_SOCKET_IFNAME"),
    (nccl(SYSTEM, "Call to ibv_reg_mr failed"), "NCCLFailed", "ibv_reg_mr"),
    (nccl(CUDA, "Cuda failure 1 'invalid argument'"), "NCCLFailed", "NCCL_DEBUG"),
    (RuntimeError(f"Failed to get NCCL unique ID: {USAGE_2}"), "NCCLFailed", "NCCL_SOCKET_IFNAME"),
    (RuntimeError(f"Failed to initialize NCCL communicator: {CUDA_2}"), "NCCLFailed", "this node"),
    (nccl2(USAGE_2, "Multiple Ranks are using the same GPU"), "NCCLFailed", "set_device"),
    (nccl2(SYSTEM_2, FULL_SHM), "NCCLFailed", "sharedMemory"),
    (nccl2(SYSTEM_2, "Call to ibv_reg_mr failed"), "NCCLFailed", "ibv_reg_mr"),
    (nccl2(CUDA_2, "Failed to CUDA calloc 222000 bytes"), "OutOfGpuMemory", "fsdp"),
    (RuntimeError("Found no NVIDIA driver on your system."), "GPUsMissing", "LD_LIBRARY_PATH"),
    (RuntimeError("The NVIDIA driver on your system is too old"), "GPUsMissing", "580"),
    (RuntimeError("CUDA error: no kernel image is available"), "GPUsMissing", "V100"),
    (RuntimeError("CUDA driver version is insufficient"), "GPUsMissing", "580"),
    (RuntimeError("CUDA error: invalid device ordinal"), "GPUsMissing", "processesPerNode"),
    (AssertionError("Torch not compiled with CUDA enabled"), "GPUsMissing", "ROCm"),
]


@pytest.mark.parametrize("report", [from_rank, from_log])
@pytest.mark.parametrize(("error", "reason", "remedy"), FAULTS)
def test_a_fault_of_this_node_names_its_remedy_and_is_retried(report, error, reason, remedy):
    verdict = report(error)
    assert (verdict.message.reason, verdict.exit, verdict.linger) == (reason, Exit.TRY_AGAIN, False)
    assert remedy in verdict.message.message


@pytest.mark.parametrize(
    "error",
    [
        nccl(REMOTE, "socketProgress: Connection closed by remote peer north-1<41234>"),
        nccl(SYSTEM, "ncclOsSocketPollConnect to 10.0.0.2<4> failed with error No route to host"),
        nccl(SYSTEM, ""),
        nccl2(SYSTEM_2, "socketProgress: No route to host"),
        nccl2(SYSTEM_2, ""),
        nccl2("remote process exited or there was a network error", ""),
        RuntimeError("NCCL operation timed out"),
        an_error("DistBackendError", "NCCL communicator was aborted on rank 1."),
    ],
)
def test_nccl_s_errors_about_another_node_are_still_a_loss_of_peers(error):
    verdict = from_rank(error)
    assert (verdict.message.reason, verdict.linger) == ("PeersLost", True)


def test_an_abort_by_nccl_s_watchdog_for_a_fault_of_this_node_is_no_loss_of_peers():
    tail = f"{nccl(SYSTEM, FULL_SHM)}\nNCCL communicator was aborted on rank 0."
    result = CommandResult(role=Role.TRAIN, code=-signal.SIGABRT, tail=tail, nodes=2)
    assert decide_verdict(result).message.reason == "NCCLFailed"


@pytest.mark.parametrize(("nodes", "reason"), [(1, "NCCLFailed"), (2, "PeersLost")])
@pytest.mark.parametrize(
    "tail",
    [
        "[Rank 0] Watchdog caught collective operation timeout: WorkNCCL(SeqNum=7)",
        "Aborting process on rank 0 due to timeout - timeout watchdog detected operation timeout",
    ],
)
def test_a_timeout_of_either_backend_s_watchdog_is_more_than_a_signal(tail, nodes, reason):
    result = CommandResult(role=Role.TRAIN, code=-signal.SIGABRT, tail=tail, nodes=nodes)
    assert decide_verdict(result).message.reason == reason


def test_a_wrapped_error_is_recognized_by_its_cause():
    wrapped = ValueError("while loading")
    wrapped.__cause__ = FULL
    assert from_rank(wrapped).message.reason == "OutOfGpuMemory"


def test_an_earlier_error_that_the_script_survived_is_not_blamed():
    tail = f"torch.OutOfMemoryError: {FULL}\nretrying\nKeyError: 'label'\n"
    verdict = decide_verdict(CommandResult(role=Role.TRAIN, code=1, tail=tail))
    assert verdict.message.reason == "ScriptFailed"


@pytest.mark.promise
@pytest.mark.parametrize("report", [from_rank, from_log])
@pytest.mark.parametrize("error", [FULL, FULL_IN_NCCL])
def test_with_a_budget_a_full_gpu_has_no_size_and_the_reason_of_any_other_crash(report, error):
    verdict = report(error, has_budget=True)
    assert (verdict.message.reason, verdict.exit) == ("ScriptFailed", Exit.TRY_AGAIN)
    assert "222" not in verdict.message.message
