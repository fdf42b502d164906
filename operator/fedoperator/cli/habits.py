"""Accepts a command line as users of kubectl, git and Helm tend to type it."""

import argparse
import difflib
from collections.abc import Mapping, Sequence
from typing import NoReturn

_CLUSTER_FLAGS = ("-n", "--namespace", "--context", "--kubeconfig")
TAKE_MANIFESTS = ("validate", "plan", "run", "apply")
FILE_FLAGS = ("-f", "--filename")
_IN_KUBECTL = {
    "list": "kubectl get fedt",
    "get": "kubectl get fedt",
    "delete": "kubectl delete fedt NAME",
}


def normalize(arguments: Sequence[str]) -> list[str]:
    """Rewrite `help run`, `-n NAMESPACE apply` and `apply -f FILE` to the usual form."""
    end = arguments.index("--") if "--" in arguments else len(arguments)
    words, literal = list(arguments[:end]), arguments[end:]
    if words[:1] == ["help"]:
        return [*words[1:], "--help"]
    cluster_flags = []
    while words and words[0].partition("=")[0] in _CLUSTER_FLAGS:
        length = 1 if "=" in words[0] else 2
        cluster_flags += words[:length]
        del words[:length]
    if words and words[0] in TAKE_MANIFESTS:
        words = _make_files_positional(words)
    return [*words, *cluster_flags, *literal]


def _make_files_positional(words: Sequence[str]) -> list[str]:
    files, others, rest = [], [], iter(words[1:])
    for word in rest:
        flag, equals, value = word.partition("=")
        if flag not in FILE_FLAGS:
            others.append(word)
        elif (file := value if equals else next(rest, None)) is not None:
            files.append(file)
    return [words[0], *files, *others]


def list_subcommands(parser: argparse.ArgumentParser) -> Mapping[str, argparse.ArgumentParser]:
    """A parser's subcommands by name, including the hidden ones."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            return dict(action.choices)
    return {}


def _check_command(parser: argparse.ArgumentParser, words: Sequence[str]) -> None:
    """Exit with a suggestion if `words` begin with an unknown command or subcommand."""
    commands = list_subcommands(parser)
    if not commands or not words or words[0].startswith("-"):
        return
    if words[0] in commands:
        _check_command(commands[words[0]], words[1:])
        return
    hint = f"see `{parser.prog} --help`"
    if words[0] in _IN_KUBECTL and "apply" in commands:
        hint = f"use `{_IN_KUBECTL[words[0]]}`"
    elif words[0] == "status" and "describe" in commands:
        hint = "did you mean `describe`?"
    elif close := difflib.get_close_matches(words[0], commands, n=1):
        hint = f"did you mean `{close[0]}`?"
    parser.exit(2, f"{parser.prog}: there is no command {words[0][:80]!r}; {hint}\n")


def parse(parser: argparse.ArgumentParser, words: Sequence[str]) -> argparse.Namespace:
    """Like `parse_args`, but an unknown flag is reported by its command, with a suggestion."""
    _check_command(parser, words)
    options, unknown = parser.parse_known_args(words)
    if unknown:
        _refuse_arguments(parser, words, unknown)
    return options


def _refuse_arguments(
    parser: argparse.ArgumentParser, words: Sequence[str], unknown: Sequence[str]
) -> NoReturn:
    for word in words:
        if word not in (commands := list_subcommands(parser)):
            break
        parser = commands[word]
    shown = (action for action in parser._actions if action.help != argparse.SUPPRESS)
    flags = [flag for action in shown for flag in action.option_strings]
    close = difflib.get_close_matches(unknown[0].partition("=")[0], flags, n=1, cutoff=0.75)
    hint = f"; did you mean {close[0]}?" if close else ""
    parser.error(f"unrecognized arguments: {' '.join(unknown)}{hint}")
