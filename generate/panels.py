"""What `training_panels` and `operator_panels` build their Grafana dashboards from. The first row
of each dashboard says whether all is well, and the others are closed.

`dashboards` writes these panels as JSON. When another replica of the operator gets the lease, two
replicas export the same training's metrics for a moment. So each panel's expression takes the `max`
over replicas.
"""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass

OF_TRAINING = '{namespace="$namespace",training="$training"}'


@dataclass(frozen=True, slots=True)
class Panel:
    """A panel of a Grafana dashboard. queries: expression → legend.

    Attributes:
        kind: timeseries, stat, gauge, bargauge, statetimeline, table, or trend, whose x axis is the
            label `round`. In a table, a legend is the heading of the query's value, or empty to
            show only its labels.
        below: whether the axis may begin below zero.
        text: `name` if a stat shows its legends instead of its values, or `value_and_name`.
        label: the label whose value a stat shows instead of a number.
        colors: a stat's color from each of these values on; it is green below the first.
        right: legends of the series that use the axis on the right.
        empty: what the panel says while it has no data.
    """

    title: str
    description: str
    queries: Mapping[str, str]
    unit: str = "short"
    _: KW_ONLY
    kind: str = "timeseries"
    width: int = 8
    height: int = 8
    stacked: bool = False
    below: bool = False
    text: str = ""
    label: str = ""
    colors: tuple[tuple[float, str], ...] = ()
    right: tuple[str, ...] = ()
    empty: str = ""


def best(metric: str, by: str = "", of: str = OF_TRAINING) -> str:
    """The expression for a metric without the labels of the replica that exported the metric."""
    return f"max by ({by}) (fedtrain_{metric}{of})" if by else f"max(fedtrain_{metric}{of})"


def or_none(expression: str, label: str, word: str = "none") -> str:
    """A PromQL expression that returns the series of `expression`, or else a zero whose label has
    the value `word`."""
    return f'{expression} or on() label_replace(vector(0), "{label}", "{word}", "", "")'


def number(title: str, description: str, query: str, unit: str = "short", empty: str = "") -> Panel:
    queries = {query: title.lower()}
    return Panel(title, description, queries, unit, kind="stat", width=4, height=4, empty=empty)


def word(title: str, description: str, query: str, label: str, empty: str = "") -> Panel:
    """A panel that shows the value of a label."""
    shown = {query: f"{{{{{label}}}}}"}
    return Panel(
        title, description, shown, kind="stat", width=4, height=4, label=label, empty=empty
    )


def count(title: str, description: str, query: str, color: str) -> Panel:
    """A number that is green while it is zero, and otherwise has `color`."""
    queries, colors = {f"{query} or vector(0)": title.lower()}, ((1, color),)
    return Panel(title, description, queries, kind="stat", width=6, height=4, colors=colors)
