"""Forks participants' processes from the test's process, which has loaded torch."""

import os
import traceback
import warnings
from collections.abc import Callable

import torch

from fedtrain.common import fork
from fedtrain.privacy import accounting
from fedtrain.privacy.private_round import PrivateRound
from tests.support.privacy.hospital import BUDGET, PATIENTS

PREPARED = (
    PrivateRound,
    accounting.plan(BUDGET, PATIENTS, 20, 1),
    torch.optim.SGD([torch.zeros(1)], lr=0.1),
)
"""Creating these objects loads torch's compiler, and computes the noise, once before all forks."""

# The first backward pass of a process starts a thread for each device, after which a forked child
# can't run one. Fake tensors, which torch.compile and DTensor use, register fake CUDA devices, so
# the first pass has to come before any test.
torch.ones(1, requires_grad=True).backward()


def start(act: Callable[[], int]) -> int:
    """Run `act` in a new process, which ends without any clean-up; return the process's id."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Python warns if a process with several threads forks
        child = fork.fork_process()
    if child:
        return child
    code = 1
    try:
        torch.set_num_threads(1)
        code = act()
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)


def end(child: int) -> int:
    """Wait for a process; return its exit code."""
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
