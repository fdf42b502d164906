"""Writes the page with the formula and paper of each strategy, from the strategies' docstrings."""

import inspect
import sys
from typing import Any

from fedtrain import contract, strategies
from fedtrain.strategies import norm_bound
from fedtrain.strategies.parameters import camel_case, describe_bounds
from generate.text import FRONT_MATTER, cell, code, flowing, plain, table

INTRODUCTION = f"""{FRONT_MATTER}
# Formulas

This page gives the formula and the paper for each [strategy](strategies.md), taken from the source
in `trainer/fedtrain/strategies`. Throughout, w is the global model, d_k is the update of
participant k, and n_k is that participant's weight.
"""


def files() -> dict[str, str]:
    return {"docs/reference/formulas.md": page()}


def page() -> str:
    return "\n".join([INTRODUCTION, *map(_section, strategies.STRATEGIES.values()), _norm_bound()])


def _section(kind: Any) -> str:
    """The page's section about one strategy. kind: the dataclass of the strategy."""
    paper = flowing(sys.modules[kind.__module__].__doc__).partition(": ")[2]
    first, _, rest = flowing(kind.__doc__).partition("\n\n")
    rows = [
        [code(camel_case(name)), _default(default), cell(describe_bounds(name))]
        for name, default in contract.STRATEGIES[kind.name].defaults.items()
    ]
    parts = [f"## {kind.name}\n", f"{plain(first)}\n", f"{plain(rest)}\n", f"*{plain(paper)}*\n"]
    if rows:
        parts.append(table(["Parameter", "Default", "Allowed values"], rows))
    return "\n".join(part for part in parts if part.strip())


def _default(default: Any) -> str:
    return "" if default is None else code(f"{default:g}")


def _norm_bound() -> str:
    paper = flowing(norm_bound.__doc__).partition(": ")[2]
    summary = flowing(inspect.getdoc(norm_bound.scales)).partition("\n\n")[0]
    return f"## normBound\n\n{plain(summary)}\n\n*{plain(paper)}*\n"
