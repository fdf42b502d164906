"""Compares a step of LoRA on Llama 8B with TRL's, and with Liger's and Unsloth's if installed.

On a real GPU, it prints the paths that fedtrain chose and each system's tokens a second, with as
many layers as fit. The model is random, and takes up to 16 GB in TMPDIR.

Otherwise it counts the work on a simulated GPU of 80 GB. It then exits with 1 unless fedtrain's
default settings run only varlen attention, with under 3% of padding and at most 1.07 times the
FLOPs of TRL's best setting. With all layers, they must also take at most 0.85 of the roofline time
of that setting.

python -m benchmarks.gpu_steps                               # the usual rows, in minutes
python -m benchmarks.gpu_steps default trl-best --layers 2   # a quick look
"""

import argparse
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from benchmarks.gpu_memory.measure import run_hollow
from benchmarks.gpu_memory.rows import LLAMA_8B
from benchmarks.gpu_steps.counts import Counts
from benchmarks.gpu_steps.real_card import compare_speeds
from benchmarks.gpu_steps.records import draw_lengths
from benchmarks.gpu_steps.rows import (
    PACKAGES,
    ROWS,
    USUAL_ROWS,
    WITHOUT_FLASH_ATTN,
    describe_row,
    list_installed_rows,
)
from devcluster.simulated_gpu.__main__ import has_real_gpu

CARD = 81_000
"""In MiB."""
MAX_PADDING, MAX_FLOPS_RATIO, MAX_ROOFLINE_RATIO = 0.03, 1.07, 0.85


def measure_row(name: str, config: Mapping[str, Any]) -> Counts:
    system, _, fields = ROWS[name]
    return Counts(**run_hollow("benchmarks.gpu_steps.systems", [system, fields, config], CARD))


def compute_padding(counts: Counts) -> float:
    tokens = sum(draw_lengths())
    assert counts.positions >= tokens, "the system skipped or shortened records"
    return 1 - tokens / counts.positions


def format_row(name: str, counts: Counts) -> str:
    cells = [
        describe_row(name),
        f"{1000 * counts.roofline / counts.steps:,.0f}",
        f"{counts.operators / counts.steps:,.0f}",
        f"{counts.flops / counts.steps / 1e12:.1f}",
        f"{counts.traffic / counts.steps / 1e9:,.0f}",
        f"{counts.other_traffic / counts.steps / 1e9:,.0f}",
        f"{compute_padding(counts):.1%}",
        f"{counts.peak / 2**30:.1f}",
        ", ".join(sorted(counts.forward)),
        "recomputed" if sum(counts.forward.values()) > counts.backward else "kept",
    ]
    return f"| {' | '.join(cells)} |"


def list_misses(ours: Counts, best: Counts | None) -> list[str]:
    """The goals that the default settings miss, beside TRL's best setting if that has run."""
    misses = []
    if set(ours.forward) != {"varlen"}:
        misses.append(f"fedtrain did not run only varlen attention, but {ours.forward}")
    if (padding := compute_padding(ours)) >= MAX_PADDING:
        misses.append(f"fedtrain has {padding:.1%} of padding")
    if best is not None and ours.flops > MAX_FLOPS_RATIO * best.flops:
        misses.append(f"fedtrain needs {ours.flops / best.flops:.2f} times the FLOPs of TRL")
    return misses


def list_roofline_misses(ours: Counts, best: Counts) -> list[str]:
    ratio = ours.roofline / best.roofline
    if ratio > MAX_ROOFLINE_RATIO:
        return [f"fedtrain needs {ratio:.2f} of the roofline time of TRL"]
    return []


def compare_counts(names: Sequence[str], config: Mapping[str, Any]) -> int:
    """Print the rows' work on a simulated GPU, and return 1 if fedtrain misses a goal."""
    print(f"These are counts on a simulated GPU.\n{WITHOUT_FLASH_ATTN}\n")
    work = "Roofline, ms | Operators | TFLOP | Traffic, GB | Element-wise, GB | Padding | Peak, GiB"
    print(f"| One step | {work} | Attention | Activations |\n{'|---' * 10}|")
    results = {}
    for name in names:
        results[name] = measure_row(name, config)
        print(format_row(name, results[name]), flush=True)
    if "default" not in results:
        return 0
    misses = list_misses(results["default"], results.get("trl-best"))
    # With fewer layers, the loss takes more of a step.
    if config == LLAMA_8B and "trl-best" in results:
        misses += list_roofline_misses(results["default"], results["trl-best"])
    for miss in misses:
        print(miss, file=sys.stderr)
    return 1 if misses else 0


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gpu_steps",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}")
    parser.add_argument("--layers", type=int, default=32, metavar="N", help="at most (default: 32)")
    parser.add_argument("--simulated", action="store_true", help="count even if there is a GPU")
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"{min(unknown)} is not one of {', '.join(ROWS)}")
    if options.layers < 1:
        parser.error("--layers must be 1 or more")
    config = LLAMA_8B | {"num_hidden_layers": options.layers}
    is_real = not options.simulated and has_real_gpu()
    possible = list_installed_rows() if is_real else []
    for name in options.rows:
        if name in PACKAGES and name not in possible:
            parser.error(f"{name} needs a real GPU and the package {PACKAGES[name]}")
    compare = compare_speeds if is_real else compare_counts
    return compare(options.rows or [*USUAL_ROWS, *possible], config)


if __name__ == "__main__":
    sys.exit(main())
