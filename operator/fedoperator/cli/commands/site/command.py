"""`fedtrain site run URL --name SITE --scripts DIR --out OUT`: run the agent of a site."""

import argparse
import re
from pathlib import Path

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN
from fedoperator.cli import parsing as common
from fedoperator.cli.commands.site import add, models

ABOUT = "Take part in trainings of a coordinator, behind a firewall of your own."
RUN = """\
Connect to the gateway of a coordinator, and do the work of this site's participants on this
machine. The agent makes outgoing requests only. Nothing runs before you have allowed it: on a
terminal the agent asks; otherwise answer with `fedtrain consent`.

The first start prints a FederatedSite. Add it to the training's file, so that the gateway knows
this site.

After Ctrl-C or a crash, the same command continues the work. OUT contains key (which no other user
may read), consents/, logs/ (output of the scripts), scratch/ (with the privacy ledger), base/ (kept
base models) and exchange/ (models and updates)."""

EXIT_CODES = {1: "refused", 130: "stopped by Ctrl-C"}


def add_parser(commands: common.Commands) -> None:
    site = commands.add_parser(
        "site", help="take part from a site of your own, or let a site connect", description=ABOUT
    )
    subcommands = site.add_subparsers(title="commands", metavar="COMMAND", required=True)
    add.add_parser(subcommands)
    models.add_parser(subcommands)
    run = common.add_command(
        subcommands, "run", help="do the work of a site", description=RUN, exits=EXIT_CODES
    )
    run.add_argument(
        "url", metavar="URL", help="address of the gateway, such as https://fed.example.org"
    )
    run.add_argument(
        "--name", type=_name, required=True, help="name of this site in the training's file"
    )
    run.add_argument(
        "--scripts",
        metavar="DIR",
        type=_folder,
        required=True,
        help="folder in which the commands of the trainings run",
    )
    run.add_argument(
        "--out", metavar="OUT", type=Path, required=True, help="folder for all files of the agent"
    )
    run.add_argument(
        "--ca",
        metavar="FILE",
        type=Path,
        help="PEM file with the only CAs to trust; default: the CAs of this machine",
    )
    run.add_argument(
        "--jobs",
        metavar="N",
        type=common.parse_ranks,
        help="number of ranks that run at a time; default: the number of cores",
    )
    run.add_argument(
        "--identity",
        metavar="DIR",
        type=_folder,
        help="folder of `fedtrain keys accept`, with which this site signs its updates",
    )
    run.add_argument(
        "--yes",
        action="store_true",
        help="allow all requests of the coordinator without asking; a privacy limit still applies",
    )
    run.set_defaults(act=_run)


def _run(options: argparse.Namespace) -> int:
    from fedoperator.sites.agent import run_local

    return run_local.run(
        run_local.SiteOptions(
            url=options.url,
            name=options.name,
            scripts=options.scripts,
            out=options.out,
            ca=options.ca,
            jobs=options.jobs,
            allow_all=options.yes,
            identity=options.identity,
        )
    )


def _name(text: str) -> str:
    if len(text) > NAME_LIMIT or not re.fullmatch(NAME_PATTERN, text):
        sentence = f"use at most {NAME_LIMIT} lower-case letters, digits and -"
        raise argparse.ArgumentTypeError(f"{text!r} is not the name of a site; {sentence}")
    return text


def _folder(text: str) -> Path:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text!r} is not a folder")
    return Path(text)
