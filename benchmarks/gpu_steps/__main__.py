"""Prints the work in a step of LoRA on Llama 8B, counted on a simulated GPU of 80 GB.

It exits with 1 unless fedtrain's default settings run only varlen attention, with under 3% of
padding and at most 1.07 times the FLOPs of TRL's best setting.

python -m benchmarks.gpu_steps                            # all rows, in several minutes
python -m benchmarks.gpu_steps default trl-best --layers 2   # a quick look
"""

import argparse
import sys
from collections.abc import Mapping
from typing import Any

from benchmarks.gpu_memory.measure import run_hollow
from benchmarks.gpu_memory.rows import LLAMA_8B
from benchmarks.gpu_steps.counts import Counts
from benchmarks.gpu_steps.records import draw_lengths

CARD = 81_000
"""In MiB."""
MAX_PADDING, MAX_FLOPS_RATIO = 0.03, 1.07
_BEST = {"padding_free": True, "gradient_checkpointing": False, "max_length": None}
ROWS: dict[str, tuple[str, str, Mapping[str, Any]]] = {
    "default": ("fedtrain", "default", {}),
    "recompute": ("fedtrain", "`gradientCheckpointing: true`", {"gradientCheckpointing": True}),
    "padded": ("fedtrain", "`microBatchSize: 4`", {"microBatchSize": 4}),
    "trl-default": ("TRL", "default", {}),
    "trl-best": ("TRL", "padding-free, activations kept", _BEST),
}
"""Each row's system, its title, and its fields of `spec.recipe` or of `SFTConfig`."""


def measure_row(name: str, config: Mapping[str, Any]) -> Counts:
    system, _, fields = ROWS[name]
    return Counts(**run_hollow("benchmarks.gpu_steps.systems", [system, fields, config], CARD))


def compute_padding(counts: Counts) -> float:
    tokens = sum(draw_lengths())
    assert counts.positions >= tokens, "the system skipped or shortened records"
    return 1 - tokens / counts.positions


def format_row(name: str, counts: Counts) -> str:
    system, title, _ = ROWS[name]
    cells = [
        f"{system}, {title}",
        f"{compute_padding(counts):.1%}",
        f"{counts.flops / counts.steps / 1e12:.1f}",
        f"{counts.attention_flops / counts.steps / 1e12:.1f}",
        f"{counts.other_traffic / counts.steps / 1e9:,.0f}",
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


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gpu_steps",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}")
    parser.add_argument("--layers", type=int, default=32, metavar="N", help="(default: 32)")
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"{min(unknown)} is not one of {', '.join(ROWS)}")
    if options.layers < 1:
        parser.error("--layers must be 1 or more")
    work = "Padding | TFLOP | In attention | Other traffic, GB | Peak, GiB"
    print(f"| One step | {work} | Attention | Activations |\n{'|---' * 8}|")
    results = {}
    for name in options.rows or ROWS:
        results[name] = measure_row(name, LLAMA_8B | {"num_hidden_layers": options.layers})
        print(format_row(name, results[name]), flush=True)
    misses = (
        list_misses(results["default"], results.get("trl-best")) if "default" in results else []
    )
    for miss in misses:
        print(miss, file=sys.stderr)
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main())
