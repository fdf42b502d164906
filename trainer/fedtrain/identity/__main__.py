"""`fedtrain keys make | roster | fingerprint | accept`: the keys that sign and mask updates."""

import argparse
import os
import sys
import termios
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract import ROSTER_FILE
from fedtrain.errors import ContractError
from fedtrain.identity import roster_text
from fedtrain.identity.credentials import (
    ParticipantIdentity,
    format_fingerprint,
    write_identity,
    write_private,
)
from fedtrain.identity.keys import KeyInvalid, PublicKey, SecretKey
from fedtrain.identity.roster import MIN_UPDATES, Roster, RosterInvalid

_MAX_FILE_SIZE = 64 * 1024 * 1024


class KeysError(Exception):
    """A file or an answer that `fedtrain keys` cannot accept."""


def main(arguments: Sequence[str] | None = None, ask: Callable[[str], str] = input) -> int:
    """Run `python -m fedtrain.identity` and return its exit code; print an error in one line.

    ask: a function that shows the user a question and returns the user's answer.
    """
    parser = argparse.ArgumentParser(prog="fedtrain keys")
    verbs = parser.add_subparsers(dest="verb", required=True)
    make = verbs.add_parser("make")
    make.add_argument("name")
    roster = verbs.add_parser("roster")
    roster.add_argument("files", nargs="+", type=Path)
    roster.add_argument("--holders", default="")
    roster.add_argument("--minimum", type=int)
    roster.add_argument("--colluders", type=int)
    fingerprint = verbs.add_parser("fingerprint")
    fingerprint.add_argument("roster", type=Path)
    accept = verbs.add_parser("accept")
    accept.add_argument("roster", type=Path)
    accept.add_argument("--key", required=True, type=Path)
    accept.add_argument("--out", type=Path)
    accept.add_argument("--fingerprint")
    options = parser.parse_args(arguments)
    try:
        if options.verb == "make":
            _make_key(options.name)
        elif options.verb == "roster":
            _print_roster(options.files, options.holders, options.minimum, options.colluders)
        elif options.verb == "fingerprint":
            print(Roster.from_json(_read_text(options.roster)).fingerprint)
        else:
            _accept_roster(options, ask)
    except (KeysError, KeyInvalid, RosterInvalid) as error:
        print(error, file=sys.stderr)
        return 1
    except OSError as error:
        print(f"{error.filename}: {error.strerror}", file=sys.stderr)
        return 1
    return os.EX_OK


def _make_key(name: str) -> None:
    """Write a secret key to NAME.key, for this user only, and its public key to NAME.pub."""
    key, secret, public = SecretKey.generate(name), Path(f"{name}.key"), Path(f"{name}.pub")
    if file_status.exists(secret) or file_status.exists(public):
        raise KeysError(
            f"{secret} or {public} already exists; move it away (a new key needs a new roster)"
        )
    write_private(secret, key.line + "\n")
    public.write_text(key.public.line + "\n")
    print(f"{secret}  keep this file secret")
    print(f"{public}  send this file to whoever creates the roster")


def _print_roster(
    files: Sequence[Path], holders: str, minimum: int | None, colluders: int | None
) -> None:
    """Print a roster, the list of the public keys in the participants' .pub files."""
    keys = []
    for path in files:
        try:
            keys.append(PublicKey.from_line(_read_text(path)))
        except KeyInvalid as error:
            raise KeysError(f"{path}: {error}") from error
    named = [name.strip() for name in holders.split(",") if name.strip()]
    members = len({key.name for key in keys})
    if minimum is None:
        minimum = MIN_UPDATES if colluders is None else members
    if named:
        _check_members(members, minimum)
    roster = Roster.from_keys(keys, named, minimum, colluders)
    print(roster.to_json(), end="")
    if colluders is not None:
        print(roster_text.describe_attendance(roster), file=sys.stderr)
    print(f"fingerprint: {format_fingerprint(roster.fingerprint)}", file=sys.stderr)


def _check_members(members: int, minimum: int) -> None:
    """Refuse to make a roster under which no sum could be opened. Stored ones still load."""
    if members < MIN_UPDATES:
        message = f"secure aggregation needs at least {MIN_UPDATES} participants"
        raise KeysError(f"{message}, but the roster has {members}; add keys or omit --holders")
    if members < minimum:
        message = f"minimum: {minimum} is more than the {members} participants"
        raise KeysError(f"{message}, so no sum could be opened; lower it or add keys")


def _accept_roster(options: argparse.Namespace, ask: Callable[[str], str]) -> None:
    """Write a participant's secret key and roster, after the user has compared the fingerprint."""
    key, roster = (
        SecretKey.from_line(_read_text(options.key)),
        Roster.from_json(_read_text(options.roster)),
    )
    if roster.get_key(key.name) is None:
        raise KeysError(f"{options.roster} has no key for {key.name}; send {key.name}.pub again")
    if roster.get_key(key.name) != key.public:
        raise KeysError(
            f"{options.roster} has a different key for {key.name}; do not accept this roster"
        )
    print("\n".join(roster_text.describe_roster(roster)))
    out = options.out or options.key.with_suffix(".identity")
    new = ParticipantIdentity(key, roster)
    for line in _compare_with_folder(new, out):
        print(line)
    print(f"fingerprint: {format_fingerprint(roster.fingerprint)}")
    if options.fingerprint is not None:
        given = "".join(options.fingerprint.split()).lower()
        if given != roster.fingerprint:
            raise KeysError(f"--fingerprint: {options.fingerprint} does not match the roster")
    else:
        question = "Did the others confirm this fingerprint, for example by phone? (yes/no) "
        try:
            _discard_input()
            answer = ask(question)
        except EOFError, termios.error:
            raise KeysError("got no answer; run this in a terminal or pass --fingerprint") from None
        if answer.strip().lower() not in ("yes", "y"):
            raise KeysError("you did not accept the roster, so nothing was written")
    write_identity(new, out)
    print(f"{out}  the identity of {key.name}; keep this folder secret")


def _compare_with_folder(new: ParticipantIdentity, folder: Path) -> Iterator[str]:
    """What would change in a folder that has an identity already."""
    if not file_status.exists(folder / ROSTER_FILE):
        return
    try:
        old = ParticipantIdentity.read(folder)
    except ContractError:
        yield f"This replaces the identity in {folder}, which cannot be read."
        return
    if old.key.line != new.key.line:
        yield f"WARNING: This replaces another secret key, that of {old.key.name}, in {folder}."
    if old.roster.fingerprint == new.roster.fingerprint:
        yield f"You have accepted the same roster before, in {folder}."
        return
    yield f"This replaces the roster {format_fingerprint(old.roster.fingerprint)} in {folder}:"
    yield from (f"- {line}" for line in roster_text.describe_differences(old.roster, new.roster))
    yield (
        "Trainings with the old roster can then no longer run at your site. A running agent takes "
        "up the new one; on a cluster, replace the Secret."
    )


def _discard_input() -> None:
    """Discard keys that were typed before the question; piped input is deliberate and stays."""
    if sys.stdin.isatty():
        termios.tcflush(sys.stdin, termios.TCIFLUSH)


def _read_text(path: Path) -> str:
    if path.stat().st_size > _MAX_FILE_SIZE:
        raise KeysError(f"{path} is too large for a key or a roster")
    try:
        return path.read_text("utf-8")
    except UnicodeDecodeError:
        raise KeysError(f"{path} is not a text file; pass a file from `fedtrain keys`") from None


if __name__ == "__main__":
    sys.exit(main())
