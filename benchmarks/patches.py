"""Measures the time and memory of writing a patch in the aggregator, and of applying it at a site.

    python -m benchmarks.patches                       # models of 400 MB and 2 GB, Int2 both ways
    python -m benchmarks.patches --megabytes 400 --codec Int4

Each figure covers a whole process, from start to exit, including the flush of the new model.
"""

import argparse
import dataclasses
import os
import resource
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmarks import exchange, fromfiles
from fedtrain.contract import MANIFEST_FILE, PATCH_DESCRIPTOR, CodecSettings, Patch, patch_folder

UPDATES = 2
THREADS = 2


def measure(megabytes: int, codec: CodecSettings, folder: str | None = None) -> list[str]:
    """Run one round and apply its patch; return two rows of the table. Raises RuntimeError."""
    with tempfile.TemporaryDirectory(prefix="fedtrain-bench-", dir=folder) as name:
        root = Path(name)
        task = exchange.made(root, UPDATES, megabytes * 1_000_000, codec=codec)
        task = dataclasses.replace(task, download=codec)
        written = _format(lambda: fromfiles.run_aggregator(task, root, THREADS))
        place, new = root / patch_folder(1, 1), root / "site"
        patch = Patch.from_json((place / PATCH_DESCRIPTOR).read_text())
        new.mkdir()
        shutil.copy(root / task.output / MANIFEST_FILE, new)
        folders = map(str, (root / task.model.path, new, place))
        command = [sys.executable, "-m", "fedtrain.patch", *folders, "--digest", patch.digest]
        environment = {**os.environ, "PYTHONPATH": str(fromfiles.TRAINER)}
        applied = _format(lambda: fromfiles.run_process(command, environment))
    sizes = f"{megabytes} MB | {patch.size / 1e6:.1f} MB"
    return [f"| aggregator | {sizes} | {written} |", f"| `fedtrain.patch` | {sizes} | {applied} |"]


def _format(run: Callable[[], tuple[float, dict[str, int]]]) -> str:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds, peak = run()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return f"{seconds:.1f} s | {used:.1f} s | {peak['resident'] / fromfiles.MIB:.0f} MiB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[400, 2000])
    parser.add_argument("--codec", choices=("Int2", "Int4", "Int8", "BFloat16"), default="Int2")
    parser.add_argument("--folder", help="folder for the files, four times the model's size")
    options = parser.parse_args()
    print("| Process | Model | Patch | Time | CPU time | Peak resident memory |")
    print("|---" * 6 + "|")
    for megabytes in options.megabytes:
        print("\n".join(measure(megabytes, {"name": options.codec}, options.folder)), flush=True)


if __name__ == "__main__":
    main()
