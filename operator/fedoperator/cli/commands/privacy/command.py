"""`fedtrain privacy show | limit | allow | recover`: the commands of a privacy ledger's owner."""

import argparse
import contextlib
import dataclasses
import itertools
import re
from collections.abc import Iterator
from pathlib import Path

from fedoperator.api.base import UID_PATTERN
from fedoperator.cli import parsing as common
from fedoperator.cli import table
from fedoperator.common.errors import UsageError
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, LedgerLine

_FOLDER = """\
FOLDER is scratch/ or ledgers/NAME in the folder of a site's agent, scratch/PARTICIPANT of a run, or
the root of a participant's scratch volume."""
SHOW = f"""\
List what each training has spent of the patients' privacy budget.

{_FOLDER}"""
LIMIT = f"""\
Limit the epsilon that all trainings together may spend for each patient. Each training still keeps
its own budget, and work without a budget needs `fedtrain privacy allow`. At a site, all
participants count together, and the smallest limit applies. If you set no limit, the budget of the
first training limits all later ones.

{_FOLDER}"""
ALLOW = f"""\
Let one training work with your patients without a privacy budget, although you have set a limit.
No epsilon bounds what its updates and metrics reveal, and the ledger records that. The message
that refuses the work has the training's UID.

{_FOLDER}"""
RECOVER = """\
Add the rounds of a training that a ledger lacks after you have restored it from a backup. Each
missing round up to --round counts once, and that round as often as --attempt says. Repeat the
command for earlier rounds that took several attempts. The failure LedgerMissing prints the command.

If the backup has no round of a training, its noise is unknown. Then lower your limit by that
training's epsilon, and ask the coordinator to start a new training."""

_HEADERS = ("training", "uid", "rounds", "attempts", "patients", "epsilon", "budget", "delta")


def add_parser(commands: common.Commands) -> None:
    privacy = commands.add_parser(
        "privacy", help="show and limit what trainings reveal about patients", description=SHOW
    )
    subcommands = privacy.add_subparsers(title="commands", metavar="COMMAND", required=True)
    show = common.add_command(subcommands, "show", help="show what is spent", description=SHOW)
    show.add_argument("folder", metavar="FOLDER", type=Path, help="folder of the ledger")
    common.add_output_flag(show)
    show.set_defaults(act=_show)

    limit = common.add_command(
        subcommands, "limit", help="limit all trainings together", description=LIMIT
    )
    limit.add_argument(
        "epsilon", metavar="EPSILON", type=float, help="maximum epsilon per patient, e.g. 8"
    )
    limit.add_argument(
        "--delta", metavar="D", type=float, default=1e-5, help="delta of the limit; default: 1e-5"
    )
    limit.set_defaults(act=_limit)

    allow = common.add_command(
        subcommands, "allow", help="allow a training without a budget", description=ALLOW
    )
    allow.set_defaults(act=_allow)

    recover = common.add_command(
        subcommands, "recover", help="add rounds that a restored ledger lacks", description=RECOVER
    )
    recover.add_argument(
        "--round", metavar="N", type=int, required=True, help="last round that you took part in"
    )
    recover.add_argument(
        "--attempt", metavar="N", type=int, default=1, help="last attempt of that round; default: 1"
    )
    recover.set_defaults(act=_recover)

    for parser in (allow, recover):
        parser.add_argument("uid", metavar="UID", type=_uid, help="UID of the training")
    for parser in (limit, allow, recover):
        parser.add_argument(
            "--folder", metavar="FOLDER", type=Path, required=True, help="folder of the ledger"
        )
    limit.add_argument(
        "--claim",
        action="store_true",
        help="FOLDER is a scratch claim that no training has used yet, e.g. for `run --claim`",
    )


def _show(options: argparse.Namespace) -> int:
    from fedoperator.cli.commands.privacy import ledger_folder

    with _as_usage_errors():
        known = ledger.read(ledger_folder.resolve_existing(options.folder))
    if options.output == "json":
        common.print_json(_to_json(known))
        return 0
    is_site = ledger.find_site(known.folder) is not None
    rows = [
        (*row, one.folder.name)[: len(row) + is_site]
        for one in known.site
        for row in _rows(one, known.site)
    ]
    if rows:
        table.print_table((*_HEADERS, "folder") if is_site else _HEADERS, rows)
        print()
    print("\n".join(_summarize(known)))
    return 0


def _limit(options: argparse.Namespace) -> int:
    from fedoperator.cli.commands.privacy import ledger_folder

    with _as_usage_errors():
        folder = ledger_folder.resolve_for_limit(options.folder, is_claim=options.claim)
        try:
            ledger.set_limit(folder, options.epsilon, options.delta)
        except (ValueError, OSError) as error:
            raise UsageError(f"the limit was not written: {error}") from error
        print("\n".join(_summarize(ledger.read(folder))))
    return 0


def _allow(options: argparse.Namespace) -> int:
    from fedoperator.cli.commands.privacy import ledger_folder

    def allowed(known: Ledger) -> Ledger:
        return known.with_unbounded(options.uid, allowed=True)

    with _as_usage_errors():
        folder = ledger_folder.resolve_existing(options.folder)
        if not ledger.read(folder).owner_limits:
            raise UsageError(f"the ledger in {options.folder} has no limit, so it refuses nothing")
        ledger.update(folder, allowed)
    print(
        f"The training {options.uid} may work without a budget; no epsilon bounds what it reveals."
    )
    return 0


def _recover(options: argparse.Namespace) -> int:
    from fedoperator.cli.commands.privacy import ledger_folder

    def recovered(known: Ledger) -> Ledger:
        lines = known.lines_of(options.uid)
        if not lines:
            message = f"the ledger in {options.folder} has no round of the training {options.uid}"
            raise UsageError(f"{message}; see `fedtrain privacy recover --help`")
        if not (1 <= options.round <= lines[0].rounds and options.attempt >= 1):
            raise UsageError(
                f"--round must be from 1 to {lines[0].rounds}, and --attempt 1 or more"
            )
        missing = _missing_lines(lines, options.round, options.attempt)
        return dataclasses.replace(known, lines=(*known.lines, *missing))

    with _as_usage_errors():
        known = ledger.update(ledger_folder.resolve_existing(options.folder), recovered)
    print("\n".join(_summarize(known)))
    return 0


def _missing_lines(lines: tuple[LedgerLine, ...], last: int, attempts: int) -> list[LedgerLine]:
    """Lines for the rounds after those in `lines` up to `last`, and for the attempts of `last`."""
    known = {(line.round, line.attempt) for line in lines}
    wanted = [(number, 1) for number in range(max(known)[0] + 1, last)]
    wanted += [(last, attempt) for attempt in range(1, attempts + 1)]
    return [
        dataclasses.replace(lines[0], round=number, attempt=attempt)
        for number, attempt in wanted
        if (number, attempt) not in known
    ]


@contextlib.contextmanager
def _as_usage_errors() -> Iterator[None]:
    try:
        yield
    except (ledger.LedgerError, OSError) as error:
        raise UsageError(str(error)) from error


def _uid(text: str) -> str:
    if not re.fullmatch(UID_PATTERN, text):
        raise argparse.ArgumentTypeError(f"{text!r} is not the UID of a training")
    return text


def _to_json(known: Ledger) -> dict[str, object]:
    """The entries of the whole site, and the smallest limit of its owner."""
    document: dict[str, object] = {
        kind: [dataclasses.asdict(entry) for one in known.site for entry in getattr(one, kind)]
        for kind in ("lines", "counts", "unbounded")
    }
    limits = known.owner_limits
    return {**document, "own_limit": dataclasses.asdict(limits[0]) if limits else None}


def _rows(known: Ledger, site: tuple[Ledger, ...]) -> Iterator[tuple[object, ...]]:
    """A row for each training in one folder of the site."""
    firsts: list[LedgerLine | ledger.PatientCount] = [*known.lines, *known.counts]
    for uid in dict.fromkeys(entry.uid for entry in firsts):
        lines, first = known.lines_of(uid), next(entry for entry in firsts if entry.uid == uid)
        yield (
            first.training,
            uid,
            f"{_ranges(lines)} of {lines[0].rounds}" if lines else "none",
            len(lines),
            first.patients,
            ledger.format_epsilon(known.epsilon(first.delta, uid)),
            f"{first.epsilon:g}",
            f"{first.delta:g}",
        )
    for entry in known.unbounded:
        # The owner's permission has no name, and may be in another folder than the work.
        same = [other for one in site for other in one.unbounded if other.uid == entry.uid]
        if not entry.training and any(other.training for other in same):
            continue
        budget = "none, allowed" if any(other.allowed for other in same) else "none"
        yield (entry.training or "-", entry.uid, "-", "-", "-", "unbounded", budget, "-")


def _ranges(lines: tuple[LedgerLine, ...]) -> str:
    """The numbers of the rounds in these lines of the privacy ledger, as text like `1-3, 5`."""
    numbers = sorted({line.round for line in lines})
    groups = itertools.groupby(enumerate(numbers), key=lambda pair: pair[1] - pair[0])
    runs = [[number for _, number in group] for _, group in groups]
    return ", ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def _summarize(known: Ledger) -> Iterator[str]:
    yield known.summary()
    if known.limit is not None and not known.owner_limits:
        yield "The budget of the first training is the limit; `fedtrain privacy limit` changes it."
    for other in known.others:
        if other.own_limit is not None:
            yield f"The limit of {other.own_limit.epsilon:g} in {other.folder} applies, too."
