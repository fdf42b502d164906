"""`fedtrain keys make | roster | fingerprint | accept`: manage the keys that sign updates."""

import argparse
from pathlib import Path

from fedoperator.cli import parsing, sdk
from fedoperator.common.errors import UsageError
from fedtrain.common import installation

ABOUT = "Manage the keys that participants use to sign their updates."
MAKE = """\
Generate a key pair for participant NAME. Keep NAME.key secret, and send NAME.pub (a single line)
to whoever builds the roster."""
ROSTER = """\
Build the roster, which lists every participant's public key, and print it. All participants must
accept the same roster and compare its fingerprint."""
FINGERPRINT = "Print a roster's fingerprint, the value for spec.privacy.roster."
ACCEPT = """\
Accept a roster as the participant that owns --key. You are asked to confirm that its fingerprint
matches the one the other participants see. Compare it over a separate channel, such as a phone
call, because whoever sent you the roster could have replaced a key. If the roster allows shared
noise, accepting it also decides which of your ledger's two totals your privacy limit applies to;
the command explains both.

The private key and the roster are written to NAME.identity/. If that replaces a roster, you see
what differs, and a running agent takes up the new one. On a cluster, store them in a Secret:

  kubectl create secret generic NAME-identity --from-file=NAME.identity/"""


def add_parser(commands: parsing.Commands) -> None:
    keys = commands.add_parser(
        "keys", help="manage keys for signing and secure aggregation", description=ABOUT
    )
    subcommands = keys.add_subparsers(title="commands", metavar="COMMAND", required=True)
    make = parsing.add_command(
        subcommands, "make", help="generate a participant's key pair", description=MAKE
    )
    make.add_argument("name", metavar="NAME", type=parsing.parse_name, help="participant name")
    make.set_defaults(act=lambda options: _run("make", options.name))
    roster = parsing.add_command(
        subcommands, "roster", help="build a roster from public keys", description=ROSTER
    )
    roster.add_argument("files", metavar="FILE.pub", nargs="+", help="public key files")
    roster.add_argument(
        "--holders",
        metavar="NAME,NAME[,NAME]",
        default="",
        help="key holders for secure aggregation: with two (recommended), both must open each "
        "sum; with three, any two can (default: none)",
    )
    roster.add_argument(
        "--minimum",
        metavar="N",
        help="minimum number of updates in a sum before it can be opened (default: 3, or all "
        "participants with --colluders)",
    )
    roster.add_argument(
        "--colluders",
        metavar="C",
        help="allow shared noise, which needs two key holders: the most participants whose keys or "
        "noise one observer may have, from 1 to N - 1; count every participant whose key the "
        "coordinator has (default: no shared noise)",
    )
    roster.set_defaults(act=_roster)
    fingerprint = parsing.add_command(
        subcommands, "fingerprint", help="print a roster's fingerprint", description=FINGERPRINT
    )
    fingerprint.add_argument("roster", metavar="ROSTER", help="output of `fedtrain keys roster`")
    fingerprint.set_defaults(act=lambda options: _run("fingerprint", "--", options.roster))
    accept = parsing.add_command(
        subcommands, "accept", help="verify and accept a roster", description=ACCEPT
    )
    file = accept.add_argument("roster", metavar="ROSTER", help="output of `fedtrain keys roster`")
    file.required = False  # --fingerprint takes it for a group of digits if it comes next
    accept.add_argument(
        "--key", metavar="NAME.key", required=True, help="the participant's private key"
    )
    accept.add_argument(
        "--out", metavar="DIR", type=Path, help="output directory (default: NAME.identity)"
    )
    accept.add_argument(
        "--fingerprint", metavar="DIGITS", nargs="+", help="expected fingerprint; skips the prompt"
    )
    accept.set_defaults(act=_accept)


def _roster(options: argparse.Namespace) -> int:
    rules = [f"--holders={options.holders}"]
    rules += [] if options.minimum is None else [f"--minimum={options.minimum}"]
    rules += [] if options.colluders is None else [f"--colluders={options.colluders}"]
    return _run("roster", *rules, "--", *options.files)


def _accept(options: argparse.Namespace) -> int:
    flags = [f"--key={options.key}"]
    flags += [] if options.out is None else [f"--out={options.out}"]
    groups, roster = list(options.fingerprint or ()), options.roster
    if roster is None and len(groups) < 2:
        raise UsageError("ROSTER is missing; pass the output of `fedtrain keys roster`")
    roster = groups.pop() if roster is None else roster
    flags += [f"--fingerprint={' '.join(groups)}"] if groups else []
    return _run("accept", *flags, "--", roster)


def _run(*arguments: str) -> int:
    if missing := installation.describe_missing("fedtrain keys", "cryptography"):
        raise UsageError(missing)
    return sdk.run("fedtrain.identity", *arguments)
