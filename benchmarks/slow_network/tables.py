"""Formats the results as Markdown tables."""

import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from benchmarks.slow_network.figures import Figures
from benchmarks.slow_network.network import Line

BASELINES = ("Flower", "FLARE")


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """A system's figures, or why it `failed`. `aggregations` as in `Timeline`."""

    system: str
    weights: int
    figures: Figures | None = None
    aggregations: Sequence[float] = ()
    failed: str = ""


def format_rounds(results: Sequence[Result]) -> str:
    """Times and bytes of each system, and how much shorter its round is than the baselines'."""
    medians = {r.system: statistics.median(r.figures.rounds) for r in results if r.figures}
    baselines = [name for name in BASELINES if name in medians]
    head = ["Round (s)", "Range (s)", *(f"{name}'s round ÷ this" for name in baselines)]
    head += ["Up (B/weight)", "Down (B/weight)", "Up, as IP packets", "Down, as IP packets"]
    head += ["Round 1 (s)", "Down in round 1 (B/weight)"]
    rows = []
    for result in results:
        if (found := result.figures) is None:
            rows.append([result.system, f"failed: {result.failed}"])
            continue
        traffic, median = found.traffic, medians[result.system]
        sizes = (traffic.up, traffic.down, traffic.wire_up, traffic.wire_down)
        rows.append(
            [
                result.system,
                *_format_times(found.rounds),
                *(f"{medians[name] / median:.1f}" for name in baselines),
                *(f"{size / result.weights:.3f}" for size in sizes),
                f"{found.first_round:.1f}",
                f"{found.first_download / result.weights:.3f}",
            ]
        )
    return _format_table(head, rows)


def format_phases(results: Sequence[Result], line: Line) -> str:
    """Where a round's seconds go, and the share of the line that the transfers' payload takes."""
    head = ["Script", "Encode", "Upload", "Aggregate", "Wait", "Download", "Apply and load"]
    head += ["Line used, up", "Line used, down"]
    rows = []
    for result in results:
        if result.figures is None:
            continue
        phases, traffic = result.figures.phases, result.figures.traffic
        aggregation = statistics.fmean(result.aggregations or [0.0])
        transfers = ((traffic.up, phases.upload), (traffic.down, phases.download))
        rows.append(
            [
                result.system,
                *(f"{seconds:.2f}" for seconds in (phases.script, phases.encode, phases.upload)),
                f"{aggregation:.2f}" if result.aggregations else "in Wait",
                f"{phases.coordinator - aggregation:.2f}",
                *(f"{seconds:.2f}" for seconds in (phases.download, phases.apply)),
                *(
                    f"{8 * size / seconds / line.bits_per_second:.1%}" if seconds else ""
                    for size, seconds in transfers
                ),
            ]
        )
    return _format_table(head, rows)


def format_empty_rounds(results: Sequence[Result]) -> str:
    rows = [
        [r.system, *(_format_times(r.figures.rounds) if r.figures else [f"failed: {r.failed}"])]
        for r in results
    ]
    return _format_table(["Round (s)", "Range (s)"], rows)


def _format_times(seconds: Sequence[float]) -> list[str]:
    return [f"{statistics.median(seconds):.2f}", f"{min(seconds):.2f} to {max(seconds):.2f}"]


def _format_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    width = 1 + len(head)
    lines = [["System", *head], ["---"] * width, *rows]
    return "\n".join(f"| {' | '.join([*row, *[''] * (width - len(row))])} |" for row in lines)
