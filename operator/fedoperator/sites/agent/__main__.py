"""`python -P -m fedoperator.sites.agent`: the agent that the chart starts for a site on a cluster.

A site without Kubernetes runs `fedtrain site run` instead.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from fedoperator.common import logfmt
from fedoperator.common.errors import UsageError
from fedoperator.sites.agent import run_in_cluster
from fedtrain.contract import HUB_PORT


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the agent and return its exit code."""
    options = _parser().parse_args(arguments)
    logfmt.configure(options.log_level)
    os.umask(0o007)  # lets pods with the agent's group read the models
    try:
        run_in_cluster.run(options)
    except UsageError as error:
        print(error, file=sys.stderr)
        return 1
    return os.EX_OK


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="fedoperator.sites.agent")
    add = parser.add_argument
    add("--url", required=True, help="address of the coordinator's gateway")
    add("--name", required=True, help="name of the site")
    add("--namespace", required=True, help="namespace of this pod, the consents and the Jobs")
    add("--folder", type=Path, required=True, help="folder with the claim `fedtrain-site`")
    add("--secret", type=Path, required=True, help="folder with the site's `key`, and `ca.crt`")
    group = "group of the files on the claim; default: the cluster chooses users and groups"
    add("--fs-group", type=int, help=group)
    networks = "let consents give pod annotations, resource claims and IPC_LOCK"
    add("--fast-networks", action="store_true", help=networks)
    resident = "how long pods may keep running without a task; default: they end with each task"
    add("--resident", metavar="DURATION", help=resident)
    add("--hub-port", type=int, default=HUB_PORT, help="where they get their tasks (%(default)s)")
    add("--log-level", default="INFO", help="DEBUG, INFO, WARNING or ERROR (%(default)s)")
    return parser


if __name__ == "__main__":
    sys.exit(main())
