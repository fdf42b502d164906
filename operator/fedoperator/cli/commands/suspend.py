"""`fedtrain suspend NAME` stops a training on a cluster; `fedtrain resume NAME` continues it."""

import argparse

from fedoperator.cli import parsing
from fedoperator.client import training_reader
from fedoperator.common.errors import UsageError

SUSPEND = """\
Suspend a training. Running pods stop immediately, although an aggregation in progress finishes
first. Models, updates and the current round's reports are kept. A site stops as soon as its agent
is connected."""
RESUME = "Resume a suspended training. Participants that were stopped start a new attempt."


def add_parser(commands: parsing.Commands) -> None:
    for name, description, help in (
        ("suspend", SUSPEND, "suspend a training on a cluster"),
        ("resume", RESUME, "resume a suspended training"),
    ):
        parser = parsing.add_command(
            commands,
            name,
            help=help,
            description=description,
            exits={0: "requested, or already in that state"},
        )
        parser.add_argument("name", metavar="NAME", help="name of the FederatedTraining")
        parsing.add_cluster_flags(parser)
        parser.set_defaults(act=run, suspend=name == "suspend")


def run(options: argparse.Namespace) -> int:
    found = training_reader.resolve(options.name, options)
    if not isinstance(found, training_reader.ClusterSource):
        how = "stop it with Ctrl-C, and rerun `fedtrain run` to resume"
        spec = found.get_training().spec
        if options.suspend and any(participant.site for participant in spec.participants):
            how = (
                "to stop its sites too, press Ctrl-C, set spec.suspend to true in its file "
                "and rerun `fedtrain run`"
            )
        if spec.suspend:
            how = "to resume it, set spec.suspend to false in its file and rerun `fedtrain run`"
        raise UsageError(f"{options.name} is a local run; {how}")
    training = found.get_training()
    status = training.status
    if status.terminal:
        raise UsageError(f"{found.name} has already {status.phase.lower()} and cannot be restarted")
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
        if any(participant.site for participant in training.spec.participants):
            print("a site that is away stops when it reconnects; see `fedtrain site list`")
    else:
        print(f"{found.name} is resuming at round {status.round} of {training.spec.rounds}")
    return 0
