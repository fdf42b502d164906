"""`python -m generate [KIND ...]`: write all generated files, or the files of some kinds.

With --check, the command only prints differences; the exit code is 1 if a file differs.
"""

import argparse
import difflib
import pathlib
import sys
from collections.abc import Callable, Mapping

from devcluster import report
from generate import (
    ROOT,
    commands,
    contract,
    crds,
    dashboards,
    formulas,
    install,
    metrics,
    model_families,
    protocol,
    python,
    resources,
    values,
)

KINDS: Mapping[str, Callable[[], dict[str, str]]] = {
    "crds": crds.files,
    "values": values.files,
    "dashboards": dashboards.files,
    "resources": resources.files,
    "contract": contract.files,
    "protocol": protocol.files,
    "formulas": formulas.files,
    "metrics": metrics.files,
    "models": model_families.files,
    "commands": commands.files,
    "python": python.files,
    "install": install.files,  # last: it renders files of the chart, and needs Go to build helm
}


def main(arguments: list[str] | None = None, root: pathlib.Path = ROOT) -> int:
    parser = argparse.ArgumentParser(prog="python -m generate", description=__doc__)
    parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"{', '.join(KINDS)}; or all")
    parser.add_argument("--check", action="store_true", help="only print the differences")
    given = parser.parse_args(arguments)
    if unknown := [kind for kind in given.kinds if kind not in KINDS]:
        parser.error(f"{unknown[0]} is not a kind; use one of {', '.join(KINDS)}")
    differing = 0
    for kind in given.kinds or KINDS:
        try:
            files = KINDS[kind]()
        except report.DevclusterError as error:
            print(f"cannot generate the kind {kind}: {error}", file=sys.stderr)
            return 1
        for path, content in files.items():
            if not given.check:
                (root / path).parent.mkdir(parents=True, exist_ok=True)
                (root / path).write_text(content)
            elif found := difference(root / path, content):
                print(found)
                differing = 1
    return differing


def difference(file: pathlib.Path, content: str) -> str:
    """The change that the generator would make to a file, as a unified diff; "" if none."""
    committed = file.read_text() if file.exists() else ""
    lines = (committed.splitlines(), content.splitlines())
    return "\n".join(difflib.unified_diff(*lines, str(file), "generated", lineterm="", n=1))


if __name__ == "__main__":
    sys.exit(main())
