"""`fedtrain report NAME|DIR`: write a training and its rounds as one HTML page."""

import argparse
import sys
from pathlib import Path

from fedoperator.cli import parsing
from fedoperator.client import site_reader, training_reader
from fedoperator.common import escape
from fedoperator.common.errors import UsageError

DESCRIPTION = """\
Generate an HTML report with each round's metrics and timing, which participants took part or
dropped out and why, and the model lineage. The file is self-contained and easy to share, but
note that it includes participant names and messages from their scripts."""


def add_parser(commands: parsing.Commands) -> None:
    report = parsing.add_command(
        commands, "report", help="generate an HTML report", description=DESCRIPTION
    )
    parsing.add_training_name(report)
    report.add_argument(
        "-o",
        "--out",
        metavar="FILE",
        help="output file, or - for standard output (default: <training name>.html)",
    )
    parsing.add_cluster_flags(report)
    report.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.report import page

    found = training_reader.resolve(options.name, options)
    training = found.get_training()
    sites, sites_error = site_reader.view_training(found, training)
    if sites_error:
        print(escape.line(sites_error), file=sys.stderr)
    # JSON text can contain lone surrogates, which UTF-8 cannot encode.
    text = page.render(training, found.list_rounds(training), sites).encode("utf-8", "replace")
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
