"""`fedtrain track NAME`: send the rounds of a training to MLflow or TensorBoard."""

import argparse
from pathlib import Path

from fedoperator.cli import parsing as common
from fedoperator.common.errors import UsageError

DESCRIPTION = """\
Send the metrics of a training's rounds to MLflow or TensorBoard. A training is a run, and a
round is a step of the run. Data that is already there is not sent again, so you can start and
end this command at any time.

Without --mlflow and --tensorboard, spec.tracking selects the trackers, and MLFLOW_TRACKING_URI
is the address of MLflow. If spec.tracking is set, `fedtrain run` and platforms with a tracker
send the data by themselves."""


def add_parser(commands: common.Commands) -> None:
    track = common.add_command(
        commands,
        "track",
        help="send rounds to MLflow or TensorBoard",
        description=DESCRIPTION,
        exits={0: "everything is sent", 1: "not everything is sent"},
    )
    what = "name of a training on the cluster, or the --out folder of a run"
    track.add_argument("name", metavar="NAME", nargs="?", help=what)
    common.add_cluster_flags(track)
    track.add_argument("--mlflow", metavar="URI", help="address of an MLflow tracking server")
    track.add_argument(
        "--experiment", metavar="E", help="MLflow experiment; replaces the one in spec.tracking"
    )
    track.add_argument(
        "--tensorboard",
        metavar="DIR",
        type=Path,
        help="folder for event files, the --logdir of TensorBoard",
    )
    track.add_argument("--follow", action="store_true", help="continue until the training is over")
    track.add_argument(
        "--all",
        action="store_true",
        help=(
            "track all trainings of the namespace with spec.tracking, without end; the chart "
            "installs this"
        ),
    )
    track.add_argument(
        "-A",
        "--all-namespaces",
        action="store_true",
        help="with --all: trainings of all namespaces",
    )
    track.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    if (options.name is None) != options.all:
        raise UsageError("name one training, or use --all")
    if options.all_namespaces and not options.all:
        raise UsageError("--all-namespaces works only with --all")
    if options.experiment is not None and options.all:
        raise UsageError(
            "--experiment does not work with --all; set the experiment in spec.tracking of each "
            "training"
        )
    if options.all:
        from fedoperator.cli.commands.track import all_trainings

        return all_trainings.run(options)
    from fedoperator.cli.commands.track import one_training

    return one_training.run(options)
