"""Prints the recipes' simulated peak memory per GPU, beside the estimate of `fedtrain plan`.

It exits with 1 if a row exceeds its card or its limit, if the estimate is off by more than 15%, or
if `plan` is wrong about whether the activations are kept.

python -m benchmarks.gpu_memory                        # all rows, in several minutes
python -m benchmarks.gpu_memory qwen-4bit --layers 2   # a quick look at one of them
"""

import argparse
import sys

from benchmarks.gpu_memory.measure import measure_peak
from benchmarks.gpu_memory.rows import ROWS
from fedoperator.forecast.gpu_fit import GIB, MARGIN


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gpu_memory",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}")
    parser.add_argument("--layers", type=int, metavar="N", help="give each model only N layers")
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"{min(unknown)} is not one of {', '.join(ROWS)}")
    if options.layers is not None and options.layers < 1:
        parser.error("--layers must be 1 or more")
    columns = "Activations | Simulated peak | Reserved | `plan` | Limit | torchtune"
    print(f"| Training, GiB per GPU | {columns} |\n{'|---' * 7}|")
    misses = []
    for name in options.rows or ROWS:
        row = ROWS[name].with_layers(options.layers) if options.layers else ROWS[name]
        peak = measure_peak(row)
        activations = "kept" if peak.keeps_activations else "recomputed"
        cells = [activations, f"{peak.allocated / GIB:.2f}", f"{peak.reserved / GIB:.2f}"]
        estimate, plans_to_keep = row.estimate_peak(), row.plan_keeping() is not None
        if plans_to_keep != peak.keeps_activations:
            misses.append(f"{name}: plan does not expect the activations to be {activations}")
        error = estimate / peak.allocated - 1
        if "microBatchSize" not in row.recipe and not plans_to_keep:
            # The estimate is the least that the recipe needs, and it takes more if it can.
            cells.append(f"{estimate / GIB:.2f} for one record")
        else:
            cells.append(f"{estimate / GIB:.2f} ({error:+.0%})")
            if abs(error) > MARGIN:
                misses.append(f"{name}: plan is off by {error:+.0%}")
        print(f"| {row.title} | {' | '.join(cells)} | {row.limit or ''} | {row.torchtune or ''} |")
        sys.stdout.flush()
        if row.limit is not None and peak.allocated > row.limit * GIB:
            misses.append(f"{name} needs more than {row.limit} GiB")
    for miss in misses:
        print(miss, file=sys.stderr)
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main())
