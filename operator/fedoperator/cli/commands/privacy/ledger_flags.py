"""Finds the ledger that FOLDER, --out and --ledger select."""

import argparse
import os
from pathlib import Path
from typing import Any

from fedoperator.api.base import NAME_PATTERN
from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.cli import parsing, site_flags
from fedoperator.common.errors import UsageError
from fedoperator.owner.ledger import ledger_check
from fedoperator.sites.records import account
from fedoperator.sites.records.ledger import location
from fedoperator.sites.records.ledger.location import Location
from fedtrain.privacy import ledger


def add_arguments(parser: argparse.ArgumentParser, name: str, **how: Any) -> None:
    """Add FOLDER as the argument `name`, --out and --ledger."""
    parser.set_defaults(fail=parser.error)
    place = parser.add_mutually_exclusive_group()
    place.add_argument(name, metavar="FOLDER", type=Path, help="ledger directory", **how)
    place.add_argument(
        "--out",
        metavar="DIR",
        type=Path,
        help="agent directory of a site (default: your account's site)",
    )
    parser.add_argument(
        "--ledger",
        metavar="NAME",
        type=parsing.match_pattern(NAME_PATTERN, "the name of a ledger"),
        help="a site's ledger for a separate group of people (default: the one named default)",
    )


def resolve(options: argparse.Namespace) -> Path:
    """A path that names the ledger for `ledger_check`. Raises UsageError and OSError."""
    name = options.ledger or DEFAULT_LEDGER
    given: Path | None = options.folder or options.out
    if given is None:
        if (root := _choose_membership(options, account.find_home())) is None:
            options.fail("this account has no site; name a ledger's FOLDER, or a site with --out")
        assert root is not None
        given = root
    if given.name == ledger.FOLDER and ledger.read_files(given.parent):
        given = given.parent
    for path in (Path(os.path.abspath(given)), given.resolve()):
        root = path.parent if path.name == location.FOLDER else path
        folder = _name_ledger(root, name)
        if location.parse(folder) == Location(root, name):
            return folder
        if (shared := location.parse_shared(path)) is not None:
            home, name = shared[0], shared[1] or name
            _check_name(options, given, name)
            return _name_ledger(_choose_membership(options, home) or home, name)
    if options.folder is None:
        remedy = "start `fedtrain site run` there once, or name a ledger as FOLDER"
        raise UsageError(f"--out {given} is not the directory of an agent; {remedy}")
    site = ledger_check.find_site_ledger(given)
    _check_name(options, given, None if site is None else site.name)
    return given


def _name_ledger(root: Path, name: str) -> Path:
    return root / location.FOLDER / name


def _choose_membership(options: argparse.Namespace, home: Path) -> Path | None:
    chosen = argparse.Namespace(**vars(options) | {"out": None})
    # All memberships have the same limit and the same total.
    is_shared = "uid" not in options
    site_flags.default_to_account(
        chosen, uid=vars(options).get("uid"), takes_any=is_shared, home=home
    )
    root: Path | None = chosen.out
    return root


def _check_name(options: argparse.Namespace, given: Path, found: str | None) -> None:
    if options.ledger not in (None, found):
        remedy = "omit --ledger, or name the agent's directory with --out"
        raise UsageError(f"{given} is not a site's ledger named {options.ledger}; {remedy}")
