"""`kubectl_complete-fedtrain WORDS...`: complete the last word of `kubectl fedtrain WORDS...`.

kubectl runs this program, which prints a line for each completion. The last output line tells the
shell whether to complete file names, too: `:0` for yes, `:4` for no (kubernetes.io, "Extend kubectl
with plugins").
"""

import argparse
import sys
from collections.abc import Sequence

from fedoperator.cli import habits
from fedoperator.cli import main as command
from fedtrain.common import installation

NO_FILES, WITH_FILES = ":4", ":0"


def main(arguments: Sequence[str] | None = None) -> int:
    words = list(sys.argv[1:] if arguments is None else arguments) or [""]
    with installation.guard("completion"):
        parser = command.build_parser(plugin=True)
    found, files = find_completions(parser, words[:-1], words[-1])
    print("\n".join([*found, WITH_FILES if files else NO_FILES]))
    return 0


def find_completions(
    parser: argparse.ArgumentParser, before: Sequence[str], last: str
) -> tuple[list[str], bool]:
    """(completions of the word `last`, whether `last` may also be the beginning of a file name)."""
    option: argparse.Action | None = None
    for word in before:
        subcommands = habits.list_subcommands(parser)
        if option is not None:
            option = None
        elif word in subcommands:
            parser = subcommands[word]
        elif word.startswith("-") and "=" not in word:
            named = parser._option_string_actions.get(word)
            option = named if named is not None and named.nargs != 0 else None
    subcommands = habits.list_subcommands(parser)
    if option is not None:
        words = [str(choice) for choice in option.choices or ()]
        files = not words
    elif last.startswith("-"):
        words, files = sorted(parser._option_string_actions), False
    elif subcommands:
        words, files = list(subcommands), False
    else:
        words, files = [], True
    return [word for word in words if word.startswith(last)], files
