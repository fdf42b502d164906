"""Options and help texts that several subcommands share."""

import argparse
import json
import re
import textwrap
from typing import Any

Commands = Any
"""argparse's subparsers, which have no public type."""

EXIT_CODES = {
    0: "done",
    1: "an error, which standard error describes in one sentence",
    2: "an invalid command line",
    130: "interrupted by Ctrl-C",
    141: "the output was closed",
}
"""Exit codes that all commands share, unless a command gives a code another meaning."""


class HelpFormatter(argparse.HelpFormatter):
    """Formats the help text: wraps paragraphs to the terminal's width, at most 98 columns. `HelpFormatter`
    does not wrap a paragraph with an indented line."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return "\n\n".join(
            paragraph
            if re.search(r"^ ", paragraph, re.MULTILINE)
            else textwrap.fill(
                paragraph, min(width, 98), break_long_words=False, break_on_hyphens=False
            )
            for paragraph in text.split("\n\n")
        )


def add_command(
    commands: Commands,
    name: str,
    *,
    help: str,
    description: str,
    exits: dict[int, str] | None = None,
    epilog: str = "",
) -> argparse.ArgumentParser:
    """Add a subcommand whose help text ends with a list of its exit codes. exits: exit codes of
    this subcommand, in addition to those in EXITS or instead of them."""
    meanings = dict(sorted((EXIT_CODES | (exits or {})).items()))
    codes = "exit codes: " + "\n            ".join(f"{n} {what}" for n, what in meanings.items())
    parser: argparse.ArgumentParser = commands.add_parser(
        name,
        help=help,
        description=description,
        epilog=f"{codes}\n\n{epilog}".rstrip(),
        formatter_class=HelpFormatter,
    )
    return parser


def add_cluster_flags(parser: argparse.ArgumentParser) -> None:
    """Add the options that select a cluster and a namespace."""
    parser.add_argument("-n", "--namespace", help="namespace; default: that of the context")
    parser.add_argument("--context", help="context of the kubeconfig; default: the current one")
    parser.add_argument(
        "--kubeconfig", metavar="FILE", help="kubeconfig file; default: $KUBECONFIG"
    )


def add_training_name(
    parser: argparse.ArgumentParser, name: str = "name", metavar: str = "NAME"
) -> None:
    """Add the argument that names a training; see `fedoperator.client.source`."""
    what = "name of a training on the cluster, or the --out folder of a run"
    parser.add_argument(name, metavar=metavar, help=what)


def parse_ranks(text: str) -> int:
    """The number of ranks in an option such as --jobs. Raises ArgumentTypeError."""
    if not re.fullmatch("[0-9]{1,9}", text) or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of ranks; use 1 or more")
    return int(text)


def add_output_flag(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-o", "--output", choices=("json",), help="print JSON for programs")


def print_json(document: object) -> None:
    print(json.dumps(document, indent=2, default=str))
