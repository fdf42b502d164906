"""Lists the queries that the dashboards send to Prometheus, with values for the queries' variables.

python -m devcluster.dashboard_queries NAMESPACE TRAINING     # one query a line
"""

import json
import pathlib
import re
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

FOLDER = pathlib.Path(__file__).parents[1] / "charts/fedtrain/dashboards"
PAGES = (FOLDER / "training.json", FOLDER / "operator.json")

OPTIONAL = re.compile("_task_|_expected_end_|_baseline_|_epsilon|_missing|^DCGM_|^container_")
"""Matches the metrics that need reports of progress, baselines, a privacy budget, trouble, or
other exporters than fedtrain's."""


class Expression(NamedTuple):
    """One query of a dashboard's panel or annotations. text: the query in PromQL, without
    variables. empty: what the panel says while it has no data.
    """

    panel: str
    text: str
    legend: str
    empty: str

    @property
    def metrics(self) -> set[str]:
        """The names of the metrics that the query reads."""
        without_labels = re.sub(r"\{[^}]*\}|\((?:[a-z]+(?:, )?)*\)", "", self.text)
        return set(re.findall(r"\b(?:fedtrain|process|container|DCGM)_\w+", without_labels))

    @property
    def is_optional(self) -> bool:
        """Whether a plain, healthy training may leave the query without an answer."""
        if 'metric="memorization_' in self.text:  # needs evaluation.memorization
            return True
        return any(OPTIONAL.search(name) for name in self.metrics)

    @property
    def labels(self) -> set[str]:
        """The labels that the panel's legend shows."""
        return set(re.findall(r"\{\{(\w+)\}\}", self.legend))


def expressions(
    namespace: str, training: str, interval: str = "1m", pages: tuple[pathlib.Path, ...] = PAGES
) -> Iterator[Expression]:
    """The queries of every panel for one training, in the order of the dashboards' pages."""
    values = {
        "$namespace": namespace,
        "$training": training,
        "$metric": ".*",
        "$__rate_interval": interval,
    }
    for title, text, legend, empty in (found for page in pages for found in _asked(page)):
        for name, value in values.items():
            text = text.replace(name, value)
        assert "$" not in text.replace('"$1"', ""), (
            f"{title}: {text} has a variable that nobody fills in"
        )
        yield Expression(title, text, legend, empty)


def list_panels(dashboard: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """A dashboard's rows and panels, including those inside collapsed rows."""
    for panel in dashboard["panels"]:
        yield panel
        yield from panel.get("panels", ())


def _asked(page: pathlib.Path) -> Iterator[tuple[str, str, str, str]]:
    document = json.loads(page.read_text())
    for panel in list_panels(document):
        for target in panel.get("targets", ()):
            empty = panel["fieldConfig"]["defaults"].get("noValue", "")
            yield panel["title"], target["expr"], target["legendFormat"], empty
    for annotation in document.get("annotations", {}).get("list", ()):
        yield annotation["name"], annotation["expr"], "", ""


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for expression in expressions(sys.argv[1], sys.argv[2]):
        print(expression.text)
