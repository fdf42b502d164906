"""Run a command, and every process that it starts, with simulated GPUs."""

import argparse
import ctypes
import os
import sys

from devcluster import report, simulated_gpu


def has_real_gpu() -> bool:
    """Whether NVIDIA's driver finds a card, whether or not torch can use it."""
    try:
        driver = ctypes.CDLL(simulated_gpu.LIBRARY)
    except OSError:
        return False
    return not simulated_gpu.is_active() and driver.cuInit(0) == 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m devcluster.simulated_gpu", description=__doc__)
    add = parser.add_argument
    add("--count", type=int, default=1, help="number of cards (default: 1)")
    add("--mib", type=int, default=24000, help="memory of each card (default: 24000)")
    add("--hollow", action="store_true", help="allocate large tensors, but do not compute them")
    add("--driver", type=int, default=13020, help="the driver's CUDA version (default: 13020)")
    add("--capability", type=int, default=89, help="compute capability (default: 89)")
    add("--real-nccl", action="store_true", help="keep NCCL, to see its errors at the start")
    add("--unless-real", action="store_true", help="use this machine's GPUs if it has any")
    add("command", nargs=argparse.REMAINDER, metavar="COMMAND...")
    arguments = parser.parse_args()
    if not arguments.command:
        parser.error("name a command to run")
    return arguments


def main() -> None:
    options = vars(parse_arguments())
    command, unless_real = options.pop("command"), options.pop("unless_real")
    try:
        if unless_real and has_real_gpu():
            os.execvp(command[0], command)
        environment = simulated_gpu.build_environment(**options)
        if not unless_real and "CUDA_VISIBLE_DEVICES" in os.environ:
            environment["CUDA_VISIBLE_DEVICES"] = os.environ["CUDA_VISIBLE_DEVICES"]
        os.execvpe(command[0], command, environment)
    except (report.DevclusterError, OSError) as error:
        sys.exit(f"simulated_gpu: cannot run {command[0]}: {error}")


if __name__ == "__main__":
    main()
