"""`python -m tests.support.shares.two_nodes SHARE NODES ARGUMENTS...` is `fedtrain run` in a guest.

The exchange, scratch and output folders of `./out` are on the share, and each process sees them
through the mount of its node, as a pod would. NODES is `ab` or `ba`: the first letter is the node
of trainers' first ranks, and the second that of fedtrain's own tasks. A second rank or shard runs
on the other node.
"""

import dataclasses
import os
import shlex
import subprocess
import sys
from pathlib import Path
from unittest import mock

from fedoperator.cli import main as cli
from fedoperator.runtime import processes
from fedtrain import contract

VOLUMES = ("exchange", "scratch", "output")


def build_mounts(share: str, node: str) -> str:
    """A shell command that mounts a node's view of the volumes."""
    out = shlex.quote(str(Path("out").resolve()))
    return " && ".join(f"mount -B /mnt/{share}/{node}/{name} {out}/{name}" for name in VOLUMES)


def place(command: processes.Command, share: str, nodes: str) -> processes.Command:
    environment = dict(command.environment)
    del environment[contract.FLUSH_ENV]  # pods flush their files, unlike `fedtrain run`
    first = 0 if "fedtrain.launch" in command.arguments else 1
    node = nodes[(first + int(environment["PET_NODE_RANK"])) % 2]
    script = f'{build_mounts(share, node)} && exec "$@"'
    arguments = ["unshare", "--mount", "sh", "-c", script, "-", *command.arguments]
    return dataclasses.replace(command, arguments=arguments, environment=environment)


def main(share: str, nodes: str, *arguments: str) -> int:
    for name in VOLUMES:
        Path("out", name).mkdir(parents=True, exist_ok=True)
        Path("/mnt", share, nodes[1], name).mkdir(exist_ok=True)
    subprocess.run(build_mounts(share, nodes[1]), shell=True, check=True)
    os.environ["RUNNER_PID"] = str(os.getpid())  # so that a script can interrupt its training
    start = processes.start

    def start_on_node(command: processes.Command, *rest, **more) -> subprocess.Popen[bytes]:
        return start(place(command, share, nodes), *rest, **more)

    with mock.patch.object(processes, "start", start_on_node):
        return cli.main(["run", "federation.yaml", "--out", "out", *arguments])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
