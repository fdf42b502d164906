"""`fedtrain watch NAME`: follow a training until it is over."""

import argparse
import time
from dataclasses import replace

from fedoperator.cli import parsing as common
from fedoperator.cli.commands.watch.render import ProgressPrinter
from fedoperator.client import source
from fedoperator.local import console

_POLL_INTERVAL = 0.5
DESCRIPTION = """\
Follow a training until it is over. The command prints a line for each round, for each change of
phase, and for each problem that blocks the training. On a terminal it also shows a progress bar
and a table of the round's participants."""


def add_parser(commands: common.Commands) -> None:
    watch = common.add_command(
        commands,
        "watch",
        help="follow a training until it is over",
        description=DESCRIPTION,
        exits={0: "succeeded", 1: "failed, or does not exist"},
    )
    common.add_training_name(watch)
    common.add_cluster_flags(watch)
    watch.add_argument(
        "--until-done",
        action="store_true",
        help="also wait for a training that does not exist yet",
    )
    watch.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    found, output = source.resolve(options.name, options), console.create(quiet=False, clock=True)
    try:
        if isinstance(found, source.ClusterSource):
            from fedoperator.cli.commands.watch import stream

            remedy = "name another namespace with -n, or wait for it with --until-done"
            return stream.run(replace(found, remedy=remedy), output, wait=options.until_done)
        printer = ProgressPrinter(output, found.get_round)
        while (code := printer.update(found.get_training())) is None:
            time.sleep(_POLL_INTERVAL)
        return code
    finally:
        output.close()
