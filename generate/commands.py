"""Writes the page with all commands of `fedtrain`, from the output of `fedtrain --help`."""

import argparse
import os
import re
from collections.abc import Iterator

from fedoperator.cli import main
from generate import HEADER

INTRODUCTION = f"""\
<!-- {HEADER} -->

# The command line

`fedtrain` and `kubectl fedtrain` are the same program. NAME is a training on the cluster that your
kubeconfig names, or the `--out` folder of a `fedtrain run`. `NAMESPACE/NAME` replaces `-n`. Output
to a pipe is plain text. An error is one sentence on standard error.
"""


def files() -> dict[str, str]:
    return {"docs/reference/cli.md": page()}


def page() -> str:
    """The page with all commands, the same on every terminal and for every user."""
    os.environ["COLUMNS"] = "84"  # the documentation shows 84 columns without scrolling
    parser = main.build_parser()
    parts = [INTRODUCTION]
    for name, one in _commands(parser):
        text = re.sub(r"\x1b\[[0-9;]*m", "", one.format_help()).rstrip()
        parts.append(f"## {name}\n\n```text\n{text}\n```\n")
    return "\n".join(parts)


def _commands(parser: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.ArgumentParser]]:
    """(name, parser) of each command, with subcommands like `models list`."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, one in action.choices.items():
                inner = list(_commands(one))
                yield from ([(f"{name} {n}", p) for n, p in inner] if inner else [(name, one)])
