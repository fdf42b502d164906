"""`fedtrain run FILE --out DIR`: run a training on this machine."""

import argparse
import re
import sys
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from fedoperator.api import base
from fedoperator.cli import parsing as common
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError

if TYPE_CHECKING:
    from fedoperator.runtime.gateway_process import GatewayAddress

DESCRIPTION = """\
Run a FederatedTraining on this machine, with processes instead of pods and folders instead of
volumes. The same code makes the decisions as on a cluster. Commands run in the folder of FILE.

After Ctrl-C or a crash, the same command continues the training. DIR contains status.yaml
(globalModel.path is relative to DIR/exchange), rounds/ (one FederatedRound each), logs/ (output
of the scripts) and exchange/ (models and updates).

With --listen, the participants that name a site train there. FILE contains the FederatedSite that
`fedtrain site run` prints, after a line ---. Work at sites goes on while this command does not
run."""

EPILOG = """\
Images, resources, volumes and the like have no effect here. Give each data claim a folder with
--claim; scripts get it from fedtrain.data_dir() or the variable DATA. An environment variable
from a Secret or ConfigMap is taken from your shell."""

EXIT_CODES = {0: "succeeded", 1: "failed or refused", 3: "suspended or blocked"}


def add_parser(commands: common.Commands) -> None:
    parser = common.add_command(
        commands,
        "run",
        help="run a federation on this machine",
        description=DESCRIPTION,
        exits=EXIT_CODES,
        epilog=EPILOG,
    )
    parser.add_argument(
        "file",
        metavar="FILE",
        type=Path,
        help="YAML of one FederatedTraining, and its FederatedSites",
    )
    parser.add_argument(
        "--out", metavar="DIR", type=Path, required=True, help="folder for all files of the run"
    )
    parser.add_argument(
        "--jobs",
        metavar="N",
        type=common.parse_ranks,
        help=(
            "number of ranks that run at a time; default: the number of cores (one workload "
            "always runs)"
        ),
    )
    parser.add_argument("--quiet", action="store_true", help="print only the result and errors")
    parser.add_argument(
        "--claim",
        metavar="NAME=FOLDER",
        type=parse_claim,
        action="append",
        default=[],
        help=(
            "the folder that stands for a claim in spec.model, or in a participant's data, base "
            "or scratch; runs with the same scratch share its privacy ledger"
        ),
    )
    parser.add_argument(
        "--secret",
        metavar="NAME=FOLDER",
        type=parse_claim,
        action="append",
        default=[],
        help="the folder that stands for a Secret in participants[].identity",
    )
    parser.add_argument(
        "--give-up-after",
        metavar="TIME",
        type=_parse_duration,
        help="time after which a blocked training is given up; default: 10m, with --listen never",
    )
    parser.add_argument(
        "--listen",
        metavar="HOST:PORT",
        type=_parse_address,
        help="address to which sites connect; their participants then train there",
    )
    parser.add_argument(
        "--tls-cert",
        metavar="FILE",
        type=Path,
        help="certificate for --listen (PEM); needed unless HOST is 127.0.0.1 or localhost",
    )
    parser.add_argument("--tls-key", metavar="FILE", type=Path, help="key of the certificate (PEM)")
    parser.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    """Run the training on this machine, and return the exit code of `fedtrain run`. `run` prints
    mistakes in the file as `fedtrain validate` does."""
    from fedoperator.local import runner

    try:
        given, gateway = manifest.load(str(options.file)), _gateway_address(options)
        return runner.run(
            runner.RunOptions(
                document=given.training,
                sites=given.sites,
                gateway=gateway,
                scripts=options.file.resolve().parent,
                out=options.out,
                jobs=options.jobs,
                quiet=options.quiet,
                claims=dict(options.claim),
                secrets=dict(options.secret),
                give_up_after=options.give_up_after
                or (_DEFAULT_GIVE_UP_AFTER if gateway is None else None),
            )
        )
    except (manifest.UnreadableError, UsageError) as error:
        for line in str(error).splitlines():
            print(f"{options.file}: {line}", file=sys.stderr)
        return 1


_DEFAULT_GIVE_UP_AFTER = timedelta(minutes=10)


def _gateway_address(options: argparse.Namespace) -> "GatewayAddress | None":
    """The address of --listen, at which the gateway listens for sites, with the files for TLS.
    Raises Refused if --tls-cert or --tls-key is given without the other one or without --listen."""
    from fedoperator.runtime.gateway_process import GatewayAddress

    files = [path.resolve() for path in (options.tls_cert, options.tls_key) if path is not None]
    if files and (len(files) < 2 or options.listen is None):
        raise UsageError("--listen, --tls-cert and --tls-key go together; give all three")
    if options.listen is None:
        return None
    host, port = options.listen
    return GatewayAddress(host=host, port=port, tls=(files[0], files[1]) if files else None)


def _parse_address(text: str) -> tuple[str, int]:
    found = re.fullmatch(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9.-]+):([0-9]{1,5})", text)
    if found is None or not 0 < int(found[2]) < 65536:
        raise argparse.ArgumentTypeError(f"{text!r} is not HOST:PORT, like 127.0.0.1:8443")
    return found[1].strip("[]"), int(found[2])


def parse_claim(text: str) -> tuple[str, Path]:
    name, separator, folder = text.partition("=")
    try:
        there = Path(folder).is_dir()
    except (OSError, ValueError):  # `folder` is not a possible folder name
        there = False
    if not name or not separator or not there:
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=FOLDER with a folder that exists")
    return name, Path(folder).resolve()


def _parse_duration(text: str) -> timedelta:
    if len(text) < 2 or not re.match(base.DURATION_PATTERN, text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a time; write it like 90s or 10m")
    return base.parse_duration(text)
