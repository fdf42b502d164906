"""Says what a total is wherever it is shown: over all records, or a mean over participants."""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from typing import Self

from fedoperator.api.round_status import RoundStatus
from fedoperator.api.status import BestModel
from fedoperator.verdicts import coverage
from fedoperator.verdicts.result import ModelScores
from fedoperator.verdicts.score_table import MEAN, OVER_RECORDS, UNWEIGHTED
from fedtrain.contract import select_scores


def describe_basis(*, from_counts: bool) -> str:
    return OVER_RECORDS if from_counts else MEAN


@dataclass(frozen=True, slots=True)
class Totals:
    """A global model's metrics. Those of a single evaluator are no totals, and need no remark."""

    metrics: Mapping[str, float]
    from_counts: Container[str]
    is_single: bool
    is_unweighted: bool = False

    @classmethod
    def from_round(cls, status: RoundStatus) -> Self:
        is_single = len(status.evaluation) == 1
        return cls(status.metrics, status.from_counts, is_single, coverage.is_unweighted(status))

    @classmethod
    def from_scores(cls, scores: ModelScores) -> Self:
        unweighted = scores.coverage is not None and scores.coverage.unweighted
        return cls(scores.metrics, scores.from_counts, scores.has_one_evaluator, unweighted)

    def describe(self, metric: str) -> str:
        """`over all records`, `mean over participants`, or "" for a single evaluator."""
        if self.is_unweighted and metric not in self.from_counts:
            return UNWEIGHTED
        return "" if self.is_single else describe_basis(from_counts=metric in self.from_counts)

    def annotate(self, text: str, metric: str) -> str:
        """Follow a text about a metric with what its total is, in parentheses."""
        basis = self.describe(metric)
        return f"{text} ({basis})" if text and basis else text

    def annotate_best(self, text: str, best: BestModel) -> str:
        """The same for a best model, whose value may instead be that of one participant."""
        if self.is_single or best.of != "Mean":
            return text
        return f"{text} ({describe_basis(from_counts=best.from_counts)})"

    def format(self, separator: str = "  ", equals: str = " ") -> str:
        """`macro_f1 0.9 (over all records)  loss 0.2 (mean over participants)`."""
        groups: dict[str, list[str]] = {OVER_RECORDS: [], MEAN: [], UNWEIGHTED: [], "": []}
        for name, value in sorted(select_scores(self.metrics).items()):
            groups[self.describe(name)].append(f"{name}{equals}{value:.4g}")
        return separator.join(
            separator.join(texts) + (f" ({basis})" if basis else "")
            for basis, texts in groups.items()
            if texts
        )


def describe_series(rounds: Iterable[Totals], metric: str) -> str:
    """What a metric's totals are in several rounds; "" if there are none."""
    bases = {totals.describe(metric) for totals in rounds if metric in totals.metrics} - {""}
    if len(bases) < 2:
        return "".join(bases)
    return f"{OVER_RECORDS}, but {MEAN} in some rounds" if OVER_RECORDS in bases else MEAN
