"""The field status.baselines: each participant's metrics with and without the federation."""

from typing import Annotated, Literal, Self

from pydantic import Field

from fedoperator.api.base import GlobalModel, MessageText, Metrics, ShortText, StatusModel
from fedtrain.contract import select_scores

Baseline = Literal["Initial", "Alone"]

COLUMNS = ("initial", "alone", "together")


class Scores(StatusModel):
    """The metrics of three models on the same data."""

    initial: Metrics = {}
    """Metrics of the initial model."""

    alone: Metrics = {}
    """Metrics of the initial model after the participant has trained it alone."""

    together: Metrics = {}
    """Metrics of the global model."""


class ParticipantScores(Scores):
    """The metrics that one participant, or the evaluator, measured on its own data."""

    name: ShortText
    """Name of the participant or the evaluator."""

    records: Annotated[dict[str, int], Field(max_length=3)] | None = None
    """The number of test records for initial, alone and together, where it is known."""

    missing: Annotated[dict[str, MessageText], Field(max_length=3)] = {}
    """Why the task for initial, alone or together ended without a result."""

    result: Metrics | None = None
    """With spec.result: Best, the metrics of the result."""

    result_records: int | None = None
    """The number of test records for `result`, where it is known."""

    def select_result(self) -> Self:
        """This row with the result's scores as `together`. It has no paired answers, because those
        are the last model's, even if that happens to have the same accuracy."""
        records = {name: n for name, n in (self.records or {}).items() if name != "together"}
        if self.result_records is not None:
            records["together"] = self.result_records
        missing = {name: why for name, why in self.missing.items() if name != "together"}
        alone = select_scores(self.alone)
        return self.replace(
            alone=alone, together=self.result or {}, records=records, missing=missing
        )


class ResultTotals(StatusModel):
    """With spec.result: Best, the totals of the participants' `result`."""

    round: int
    """Number of the result's round."""

    mean: Scores = Scores()
    """The means, with the result as `together`."""

    from_counts: Metrics = {}
    """The result's scores over all records."""


class Baselines(StatusModel):
    """The global model, compared with spec.evaluation.baselines."""

    round: int = 0
    """Number of the round whose global model has the metrics in `together`."""

    participants: Annotated[list[ParticipantScores], Field(max_length=1000)] = []
    """The metrics of each participant. With more than 25 participants, only some metrics fit."""

    mean: Scores = Scores()
    """Each metric's mean over the participants that measured it for all compared models, weighted
    by spec.weight."""

    from_counts: Scores = Scores()
    """The scores over all records of the participants that measured each model, if all of them
    reported counts. Compare these only if the same participants measured all models."""

    initial_model: GlobalModel | None = None
    """The initial model, if it stays on the exchange volume: for the baseline Alone, or because
    it is only an adapter."""

    result: ResultTotals | None = None

    def select_round(self, number: int) -> Self | None:
        """The baselines with the model of a round as `together`, if its scores are stored."""
        if number == self.round:
            return self
        if self.result is None or number != self.result.round:
            return None
        return self.replace(
            round=number,
            participants=[row.select_result() for row in self.participants],
            mean=self.result.mean,
            from_counts=self.from_counts.replace(together=self.result.from_counts),
        )

    def has_totals(self, metric: str) -> bool:
        """Whether `from_counts` has a metric for all measured models, over the same records."""
        names = {c: frozenset(p.name for p in self.participants if getattr(p, c)) for c in COLUMNS}
        measured = [column for column in COLUMNS if names[column]]
        is_counted = all(metric in getattr(self.from_counts, column) for column in measured)
        return is_counted and len({names[column] for column in measured}) == 1
