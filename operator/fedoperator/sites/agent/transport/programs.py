"""Runs the programs that check and patch models, so that the agent itself never loads numpy."""

import subprocess
import sys
from collections.abc import Sequence

from fedoperator.sites.agent.transport.client import GatewayClient


def run_module(
    client: GatewayClient, module: str, arguments: Sequence[str], pass_fds: Sequence[int] = ()
) -> tuple[int, str]:
    """Run `python -m MODULE`, and return its exit code and the last line of its output.

    Kills the process and raises RequestCancelled if the client is stopped in the meantime.
    """
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", module, *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        pass_fds=pass_fds,
        start_new_session=True,  # Ctrl-C must end the agent, but not this process
    )
    with process:
        try:
            output, _ = client.run_in_thread(process.communicate).result()
        finally:
            process.kill()
    return process.returncode, (output.decode(errors="replace").strip().splitlines() or [""])[-1]
