"""`python -m fedtrain.patch OLD_MODEL NEW_FOLDER PATCH... --digest DIGEST`: apply patches.

NEW_FOLDER must hold the new model's manifest.json. Without a PATCH, it must also hold the schema
and the text files, and the old model's tensors are copied. The exit code is a `contract.PatchExit`,
and a failure is explained in one line on standard error.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from fedtrain.common import limits
from fedtrain.common.printable import escape_unprintable
from fedtrain.contract import PATCH_THREADS, PatchExit
from fedtrain.patch.errors import PatchError
from fedtrain.patch.rebuild import rebuild_model


def main(arguments: Sequence[str] | None = None) -> int:
    """Apply the patches, and return the exit code."""
    options = _parse(arguments)
    limits.raise_file_limit()  # all files of a chain of patches are open at once
    try:
        new, patches = options.new.absolute(), [path.absolute() for path in options.patches]
        if options.base_fd is not None:
            os.fchdir(options.base_fd)
        if os.path.realpath(options.old) == os.path.realpath(new):
            _print_line("NEW_FOLDER is the old model's folder; choose another")
            return 2
        threads = min(os.cpu_count() or 1, PATCH_THREADS)
        rebuild_model(
            options.old, new, patches, options.digest, threads, flush=not options.no_flush
        )
    except PatchError as error:
        _print_line(f"{error.summary}: {error}")
        return error.exit
    except OSError as error:
        _print_line(f"cannot apply the patches: {error}")
        return PatchExit.DISK
    return PatchExit.OK


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m fedtrain.patch")
    parser.add_argument("old", metavar="OLD_MODEL", type=Path, help="folder of the old model")
    parser.add_argument("new", metavar="NEW_FOLDER", type=Path, help="folder with the new manifest")
    parser.add_argument("patches", metavar="PATCH", type=Path, nargs="*", help="oldest first")
    parser.add_argument("--digest", required=True, help="digest of the new model's tensors")
    parser.add_argument(
        "--base-fd", type=int, metavar="N", help="open folder to which OLD_MODEL is relative"
    )
    parser.add_argument(
        "--no-flush", action="store_true", help="do not wait until the tensors are on the disk"
    )
    return parser.parse_args(arguments)


def _print_line(text: str) -> None:
    """Print one line of limited length, whatever an untrusted file has put into `text`."""
    shown = escape_unprintable(text[:1000])
    print(shown, file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main())
