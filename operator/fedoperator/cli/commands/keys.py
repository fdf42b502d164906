"""`fedtrain keys make | roster | fingerprint | accept`: make and compare keys for signing
updates."""

import argparse
import re
from pathlib import Path

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN
from fedoperator.cli import parsing as common
from fedoperator.cli.commands.export import command

ABOUT = "Make the keys with which participants sign their updates, and compare them."
MAKE = """\
Make the key of the participant NAME. NAME.key is secret. NAME.pub is one line, which goes to the
person who makes the roster."""
ROSTER = """\
Print the roster: the list of all participants with their public keys. Every participant accepts
the same roster, and compares its fingerprint with the others."""
FINGERPRINT = "Print the fingerprint of a roster, which spec.privacy.roster names."
ACCEPT = """\
Accept a roster for the participant with the secret key in --key. The command prints the
fingerprint, and asks whether it is the one that the other participants see. Compare it by
telephone, because the person who sends the roster could have replaced a key.

The folder NAME.identity then holds the secret key and the roster. On a cluster it becomes a Secret:
kubectl create secret generic NAME-identity --from-file=NAME.identity/"""


def add_parser(commands: common.Commands) -> None:
    keys = commands.add_parser("keys", help="keys that sign and seal updates", description=ABOUT)
    subcommands = keys.add_subparsers(title="commands", metavar="COMMAND", required=True)
    make = common.add_command(
        subcommands, "make", help="make the key of a participant", description=MAKE
    )
    make.add_argument("name", metavar="NAME", type=_name, help="name of the participant")
    make.set_defaults(act=lambda options: _run("make", options.name))
    roster = common.add_command(
        subcommands, "roster", help="list the keys of all participants", description=ROSTER
    )
    roster.add_argument("files", metavar="FILE.pub", nargs="+", help="the participants' keys")
    roster.add_argument(
        "--holders",
        metavar="NAME,NAME[,NAME]",
        default="",
        help="key holders for sealed updates: two (recommended), who must both open each sum, or "
        "three, of whom any two do; default: none",
    )
    roster.add_argument(
        "--minimum",
        metavar="N",
        default="3",
        help="smallest number of updates in a sum that is opened; default: %(default)s",
    )
    roster.set_defaults(act=_roster)
    fingerprint = common.add_command(
        subcommands,
        "fingerprint",
        help="print the fingerprint of a roster",
        description=FINGERPRINT,
    )
    fingerprint.add_argument("roster", metavar="ROSTER", help="file of `fedtrain keys roster`")
    fingerprint.set_defaults(act=lambda options: _run("fingerprint", "--", options.roster))
    accept = common.add_command(
        subcommands, "accept", help="accept a roster, after a telephone call", description=ACCEPT
    )
    accept.add_argument("roster", metavar="ROSTER", help="file of `fedtrain keys roster`")
    accept.add_argument(
        "--key", metavar="NAME.key", required=True, help="secret key of the participant"
    )
    accept.add_argument("--out", metavar="DIR", type=Path, help="default: NAME.identity")
    accept.add_argument(
        "--fingerprint", metavar="DIGITS", help="the expected fingerprint, instead of a question"
    )
    accept.set_defaults(act=_accept)


def _roster(options: argparse.Namespace) -> int:
    rules = f"--holders={options.holders}", f"--minimum={options.minimum}"
    return _run("roster", *rules, "--", *options.files)


def _accept(options: argparse.Namespace) -> int:
    flags = [f"--key={options.key}"]
    flags += [] if options.out is None else [f"--out={options.out}"]
    flags += [] if options.fingerprint is None else [f"--fingerprint={options.fingerprint}"]
    return _run("accept", *flags, "--", options.roster)


def _run(*arguments: str) -> int:
    return command.sdk("fedtrain.identity", *arguments)


def _name(text: str) -> str:
    if len(text) > NAME_LIMIT or not re.fullmatch(NAME_PATTERN, text):
        sentence = f"use at most {NAME_LIMIT} lower-case letters, digits and -"
        raise argparse.ArgumentTypeError(f"{text!r} is not the name of a participant; {sentence}")
    return text
