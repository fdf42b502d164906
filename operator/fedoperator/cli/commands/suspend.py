"""`fedtrain suspend NAME` stops a training on a cluster; `fedtrain resume NAME` continues it."""

import argparse

from fedoperator.cli import parsing as common
from fedoperator.client import source
from fedoperator.common.errors import UsageError

SUSPEND = """\
Stop running pods at once, and keep everything: models, updates, and the reports of this round.
An aggregation in progress finishes first."""
RESUME = "Continue the suspended round. Participants that were stopped start their next attempt."


def add_parser(commands: common.Commands) -> None:
    for name, description, help in (
        ("suspend", SUSPEND, "stop a training on a cluster and keep everything"),
        ("resume", RESUME, "continue a suspended training"),
    ):
        parser = common.add_command(
            commands,
            name,
            help=help,
            description=description,
            exits={0: "the change was requested, or was not needed"},
        )
        parser.add_argument("name", metavar="NAME", help="name of the FederatedTraining")
        common.add_cluster_flags(parser)
        parser.set_defaults(act=run, suspend=name == "suspend")


def run(options: argparse.Namespace) -> int:
    found = source.resolve(options.name, options)
    if not isinstance(found, source.ClusterSource):
        how = "stop it by Ctrl-C, and continue it with the same command"
        raise UsageError(f"{options.name} is a run on this machine; {how}")
    training = found.get_training()
    status = training.status
    if status.terminal:
        raise UsageError(f"{found.name} has {status.phase.lower()} already and cannot start again")
    if training.spec.suspend == options.suspend:
        print(f"{found.name} is {'suspended' if options.suspend else 'not suspended'} already")
        return 0
    found.server.patch_training(found.name, {"spec": {"suspend": options.suspend}})
    counts = status.participants
    if options.suspend:
        stop = "participant stops" if counts.running == 1 else "participants stop"
        rest = f"{counts.running} running {stop}, " if counts.running else ""
        updates = "update is" if counts.reported == 1 else "updates are"
        kept = f"{counts.reported} reported {updates} kept"
        print(f"{found.name} is being suspended in round {status.round}: {rest}{kept}")
    else:
        print(f"{found.name} goes on with round {status.round} of {training.spec.rounds}")
    return 0
