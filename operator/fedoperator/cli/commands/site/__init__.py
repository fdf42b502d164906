"""`fedtrain site`: the commands of a site, and those that invite one."""

from fedoperator.cli import parsing
from fedoperator.cli.commands.site import (
    add,
    answers,
    check,
    invite,
    join,
    listing,
    log,
    models,
    passages,
    roster,
    run,
)

ABOUT = "Join a coordinator's trainings from behind your own firewall, or invite such a site."


def add_parser(commands: parsing.Commands) -> None:
    site = commands.add_parser("site", help="run or register a remote site", description=ABOUT)
    subcommands = site.add_subparsers(title="commands", metavar="COMMAND", required=True)
    for command in (invite, join, roster, add, check, listing, log, models, answers, passages, run):
        command.add_parser(subcommands)
