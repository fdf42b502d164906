"""`fedtrain completion bash|zsh|tcsh`: print a completion script for a shell, made by shtab."""

import argparse
from collections.abc import Callable

from fedoperator.cli import parsing as common
from fedoperator.common.errors import UsageError

SHELLS = ("bash", "zsh", "tcsh")
DESCRIPTION = """\
Print a script with which a shell completes commands and options:

  bash   fedtrain completion bash > ~/.local/share/bash-completion/completions/fedtrain
  zsh    fedtrain completion zsh > a folder of your $fpath/_fedtrain
  tcsh   fedtrain completion tcsh > ~/.fedtrain.tcsh, and source it"""


def add_parser(
    commands: common.Commands, build_parser: Callable[[], argparse.ArgumentParser]
) -> None:
    """Add the subcommand `completion`. whole: a function that creates the parser of the whole
    command line, including `completion`."""
    completion = common.add_command(
        commands,
        "completion",
        help="print a completion script for a shell",
        description=DESCRIPTION,
    )
    completion.add_argument("shell", choices=SHELLS)
    completion.set_defaults(act=lambda options: run(options.shell, build_parser()))


def run(shell: str, parser: argparse.ArgumentParser) -> int:
    try:
        import shtab
    except ImportError as error:
        raise UsageError("shtab is not installed; pip install shtab") from error
    print(shtab.complete(parser, shell=shell))
    return 0
