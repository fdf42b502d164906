"""Draws the benchmark's accuracies over epsilon."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import matplotlib
from matplotlib.figure import Figure

_COLORS = ("#57606a", "#0969da", "#bc4c00")
_OFFSETS = (7, -14, -14)


def draw(
    path: Path,
    epsilons: Sequence[float],
    curves: Mapping[str, Sequence[float]],
    levels: Mapping[str, float],
) -> None:
    """Draw three curves of accuracy over epsilon, and a line for each level."""
    figure = Figure(figsize=(7.2, 3.8), layout="constrained")
    axes = figure.subplots()
    for name, level in levels.items():
        axes.axhline(level, color="#8c959f", linestyle=":", linewidth=1.2)
        axes.annotate(f"{name}: {level:.2f}", (1.5, level + 0.006), color="#57606a", fontsize=9)
    for (name, values), color, offset in zip(curves.items(), _COLORS, _OFFSETS, strict=True):
        is_limit = offset > 0
        axes.plot(epsilons, values, "--" if is_limit else "o-", color=color, label=name)
        for epsilon, value in [] if is_limit else zip(epsilons, values, strict=True):
            place = {"xytext": (2, offset), "textcoords": "offset points"}
            axes.annotate(f"{value:.2f}", (epsilon, value), color=color, **place)
    axes.set(xscale="log", xlim=(0.78, 10), xlabel="ε for each person (smaller is more private)")
    axes.set(ylabel="Accuracy on 77 intents", title="Ten banks train one classifier (Banking77)")
    axes.set_ylim(min(levels.values()) - 0.12, 0.96)
    axes.set_xticks(epsilons, [f"{epsilon:g}" for epsilon in epsilons])
    axes.minorticks_off()
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="lower right", frameon=False)
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "fedtrain"}):
        figure.savefig(path, metadata={"Date": None, "Creator": None})
