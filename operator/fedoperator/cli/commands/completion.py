"""`fedtrain completion bash|zsh|tcsh`: print a completion script for a shell, made by shtab."""

import argparse

from fedoperator.cli import main, parsing

SHELLS = ("bash", "zsh", "tcsh")
DESCRIPTION = """\
Generate a shell completion script. To install it:

  bash   fedtrain completion bash > ~/.local/share/bash-completion/completions/fedtrain
  zsh    fedtrain completion zsh > DIR/_fedtrain, with DIR in your $fpath
  tcsh   fedtrain completion tcsh > ~/.fedtrain.tcsh, then source that file"""


def add_parser(commands: parsing.Commands) -> None:
    completion = parsing.add_command(
        commands, "completion", help="generate a shell completion script", description=DESCRIPTION
    )
    completion.add_argument("shell", choices=SHELLS, help="target shell")
    completion.set_defaults(act=lambda options: run(options.shell, main.build_parser()))


def run(shell: str, parser: argparse.ArgumentParser) -> int:
    import shtab

    print(shtab.complete(parser, shell=shell))
    return 0
