"""`fedtrain site passages`: show which of a site's records a model repeats."""

import argparse
from pathlib import Path

from fedoperator.cli import parsing, site_flags
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedtrain.contract import ANSWERS_FOLDER, PASSAGES_FILE

DESCRIPTION = """\
Show what evaluation.memorization has found in your records, for the last checked model of each
training. The output quotes your records, so keep it private.

If your consent gives the trainer a scratch claim of its own, the files are on that claim."""

_MAX_BYTES = 2**22


def add_parser(commands: parsing.Commands) -> None:
    parser = parsing.add_command(
        commands,
        "passages",
        help="show the passages of your records that a model repeats",
        description=DESCRIPTION,
        exits={0: "shown", 1: "no model has been checked"},
    )
    parser.add_argument(
        "--out",
        metavar="OUT",
        type=Path,
        help="--out directory of `fedtrain site run` or `fedtrain run`, or /site in the agent's "
        "pod (default: your account's site)",
    )
    parser.add_argument("--round", metavar="N", type=int, help="show the model of this round")
    parser.set_defaults(act=run, fail=parser.error)


def run(options: argparse.Namespace) -> int:
    from fedoperator.sites.records import nofollow

    site_flags.default_to_account(options)
    if options.out is None:
        options.fail("this account has no site; name one with --out")
    scratch = options.out / "scratch"
    name = PASSAGES_FILE.format("*" if options.round is None else options.round)
    # Of two rounds, the later one has the longer or the greater name.
    files = sorted(scratch.glob(f"*/*/*/{ANSWERS_FOLDER}/{name}"), key=lambda f: (len(f.name), f))
    if not files:
        which = "model" if options.round is None else f"model of round {options.round}"
        raise UsageError(f"no {which} has been checked in {scratch}; see evaluation.memorization")
    for _, file in sorted({file.parent: file for file in files}.items()):
        try:
            text = nofollow.read_text(scratch, file, _MAX_BYTES)  # A trainer has written it.
        except (OSError, ValueError) as error:
            raise UsageError(escape.line(f"cannot read {file}: {error}")) from error
        print(*map(escape.line, [str(file), *text.split("\n")]), sep="\n")
    return 0
