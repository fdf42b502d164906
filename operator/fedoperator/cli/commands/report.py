"""`fedtrain report NAME|DIR`: write a training and its rounds as one HTML page."""

import argparse
import sys
from pathlib import Path

from fedoperator.cli import parsing as common
from fedoperator.client import source
from fedoperator.common.errors import UsageError

DESCRIPTION = """\
Write a training and its rounds as one HTML page. It shows the metrics of each round, where the
time went, which participants took part or were dropped and why, and the lineage of the models.
The file loads nothing from elsewhere, so you can send it. It contains the participants' names
and messages of their scripts."""


def add_parser(commands: common.Commands) -> None:
    report = common.add_command(
        commands, "report", help="write a training as one HTML page", description=DESCRIPTION
    )
    common.add_training_name(report)
    report.add_argument(
        "-o",
        "--out",
        metavar="FILE",
        help="output file, or - for standard output; default: the training's name with .html",
    )
    common.add_cluster_flags(report)
    report.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.report import page

    found = source.resolve(options.name, options)
    training = found.get_training()
    # Text from JSON can contain half a surrogate pair, which UTF-8 cannot express; a question mark
    # replaces it.
    text = page.render(training, found.list_rounds(training)).encode("utf-8", "replace")
    if options.out == "-":
        sys.stdout.buffer.write(text)
        return 0
    path = Path(options.out or Path(f"{training.name}.html").name)
    try:
        path.write_bytes(text)
    except OSError as error:
        remedy = "name another file with -o, or - for standard output"
        raise UsageError(f"{path}: {error.strerror}; {remedy}") from error
    print(path)
    return 0
