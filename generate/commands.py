"""Writes the page with all commands of `fedtrain`, from the output of `fedtrain --help`."""

import argparse
import os
import re
from collections.abc import Iterator

from fedoperator.cli import main
from generate import HEADER

INTRODUCTION = f"""\
<!-- {HEADER} -->

# Command line

`fedtrain` and `kubectl fedtrain` are the same program. Wherever a command takes a NAME, you can
give either a training on the cluster in your kubeconfig or the `--out` folder of a `fedtrain run`.
You can write `NAMESPACE/NAME` instead of using `-n`. Piped output is plain text, and errors go to
standard error.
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
