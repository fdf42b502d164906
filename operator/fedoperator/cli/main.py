"""`fedtrain`: one command for training on this machine and on a cluster."""

import argparse
import io
import os
import sys
from collections.abc import Sequence
from pathlib import Path

PLUGIN = "kubectl-fedtrain"
"""File name of this program as a kubectl plugin, which users call as `kubectl fedtrain`."""

DESCRIPTION = """\
Train one model over data that never leaves its owners.

  fedtrain validate federation.yaml           find mistakes in the file
  fedtrain plan federation.yaml               estimate pods, accelerators, traffic and storage
  fedtrain run federation.yaml --out out      run the whole federation on this machine
  fedtrain apply federation.yaml              create the same training on a cluster
  fedtrain watch digits                       follow its rounds there
  fedtrain describe digits                    show its state, and what to do about problems
  fedtrain report digits                      write its results as one HTML page"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the `fedtrain` command and return its exit code. `main` reports mistakes of users in
    sentences, never as stack traces.

    `main` imports fedtrain's modules itself, so that it can handle a Ctrl-C during the import,
    which takes a second.
    """
    if isinstance(sys.stdout, io.TextIOWrapper):  # an ASCII terminal gets \xf6 instead of ö
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        return _dispatch(sys.argv[1:] if arguments is None else list(arguments))
    except KeyboardInterrupt:
        return 130


def _dispatch(arguments: list[str]) -> int:
    from fedoperator.client.manifest import UnreadableError
    from fedoperator.common import escape
    from fedoperator.common.errors import UsageError

    options = build_parser(plugin=Path(sys.argv[0]).name == PLUGIN).parse_args(arguments)
    try:
        code: int = options.act(options)
        sys.stdout.flush()
    except (UsageError, UnreadableError) as error:
        print(escape.lines(str(error)), file=sys.stderr)
        return 1
    except RecursionError:
        print("the input is nested too deeply to be read", file=sys.stderr)
        return 1
    except BrokenPipeError:  # the program that reads the output, such as `head`, has ended
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 141
    return code


def build_parser(*, plugin: bool = False) -> argparse.ArgumentParser:
    """The parser of the command line. plugin: whether kubectl runs the program; this changes only
    the program's name in the help."""
    from fedoperator.cli.commands import (
        allowlist,
        apply,
        completion,
        describe,
        diff,
        keys,
        logs,
        report,
        run,
        suspend,
        validate,
    )
    from fedoperator.cli.commands.consent import command
    from fedoperator.cli.commands.export import command as export
    from fedoperator.cli.commands.models import command as models
    from fedoperator.cli.commands.plan import command as plan
    from fedoperator.cli.commands.privacy import command as privacy
    from fedoperator.cli.commands.site import command as site
    from fedoperator.cli.commands.track import command as track
    from fedoperator.cli.commands.watch import command as watch

    verbs = [validate, plan, run, apply, watch, describe, logs]
    verbs += [report, models, track, export, suspend, diff, site, command, allowlist]
    verbs += [privacy, keys]
    result = argparse.ArgumentParser(
        prog="kubectl fedtrain" if plugin else "fedtrain",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    text = "print the version, and whether the aggregator has its compiled kernel"
    result.add_argument("--version", action=_VersionAction, nargs=0, help=text)
    commands = result.add_subparsers(title="commands", metavar="COMMAND", required=True)
    for verb in verbs:
        verb.add_parser(commands)
    completion.add_parser(commands, build_parser)
    version = commands.add_parser("version", help="print the version")
    version.set_defaults(act=_print_version)
    return result


def _version() -> str:
    from fedtrain import contract

    return f"fedtrain {contract.VERSION}"


class _VersionAction(argparse.Action):
    """Prints fedtrain's version to stdout, which scripts read. Prints to stderr whether the
    aggregator has its compiled library for sums, the kernel. Only the option --version loads this
    library, because the library needs numpy."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        print(_version(), flush=True)
        from fedtrain.aggregation import kernel

        sums = (
            "compiled kernel" if kernel.load_kernel() else "numpy, slower than the compiled kernel"
        )
        print(f"sums: {sums}", file=sys.stderr)
        parser.exit()


def _print_version(_: argparse.Namespace) -> int:
    print(_version())
    return 0


if __name__ == "__main__":
    sys.exit(main())
