"""One round of a training, with the values of its FederatedRound."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.common.formatting import format_metrics, format_seconds, seconds_between
from fedoperator.notebook import html
from fedoperator.notebook.model import StateDict
from fedoperator.rounds.scores.totals import Totals

ModelLoader = Callable[[GlobalModel | None, "str | Path | None"], StateDict]


@dataclass(frozen=True, slots=True)
class Round:
    """A finished round, as yielded by a `Run`.

    Attributes:
        record: The underlying FederatedRound.
    """

    record: FederatedRound
    _read: ModelLoader = field(repr=False, compare=False)

    @property
    def number(self) -> int:
        """The round number, starting at 1."""
        return self.record.spec.round

    @property
    def metrics(self) -> Mapping[str, float]:
        """Metrics of the round's global model; empty if the model was not evaluated.

        Each is a mean over participants, unless `from_counts` lists it.
        """
        return dict(self.record.status.metrics)

    @property
    def from_counts(self) -> tuple[str, ...]:
        """The names of the metrics that are over all records, because they come from counts."""
        return tuple(self.record.status.from_counts)

    @property
    def participants(self) -> tuple[TaskStatus, ...]:
        """The invited participants: state, samples, weight, seconds, metrics and digest of each."""
        return tuple(self.record.status.participants)

    @property
    def accepted(self) -> tuple[str, ...]:
        """Names of the participants whose updates are part of the round's global model."""
        return tuple(p.name for p in self.participants if p.state == "Accepted")

    @property
    def missing(self) -> Mapping[str, str]:
        """Maps each invited participant without an accepted update to the reason."""
        return {p.name: p.reason or p.state for p in self.participants if p.state != "Accepted"}

    @property
    def samples(self) -> int:
        """Total samples that the accepted participants trained on, in the unit of spec.weight.
        It is 0 with shared noise, where participants report none."""
        return sum(p.samples or 0 for p in self.participants if p.state == "Accepted")

    @property
    def seconds(self) -> float | None:
        """Seconds from the start of the round until its global model was published."""
        status = self.record.status
        return seconds_between(status.started_at, status.published_at)

    @property
    def digest(self) -> str | None:
        """Digest of the round's global model."""
        model = self.record.status.global_model
        return model.digest if model is not None else None

    def trained(self) -> dict[str, float]:
        """Return the accepted participants' training metrics, weighted like their updates."""
        status = self.record.status
        reported = sorted({name for p in self.participants for name in p.metrics})
        means = {name: status.training_metric(name) for name in reported}
        return {name: mean for name, mean in means.items() if mean is not None}

    def model(self, exchange: str | Path | None = None) -> StateDict:
        """Load this round's global model, as long as spec.keep has retained it.

        Args:
            exchange: Where the exchange volume is mounted, as in `Run.model`.
        """
        return self._read(self.record.status.global_model, exchange)

    def __repr__(self) -> str:
        metrics = Totals.from_round(self.record.status).format(" ", "=")
        accepted = f"accepted {len(self.accepted)}/{len(self.participants)}"
        return f"<Round {self.number} {accepted} {metrics}".rstrip() + ">"

    def _repr_html_(self) -> str:
        rows = [
            [
                p.name,
                p.state,
                "" if p.samples is None else p.samples,
                "" if p.weight is None else f"{p.weight:.1%}",
                format_metrics(p.metrics, ", "),
                format_seconds(p.seconds),
                "" if p.state == "Accepted" else p.message or p.reason,
            ]
            for p in self.participants[: html.MAX_ROWS]
        ]
        heads = ["participant", "state", "samples", "weight", "metrics", "seconds", "problem"]
        left_out = len(self.participants) - html.MAX_ROWS, "participants"
        title = Totals.from_round(self.record.status).format(", ")
        return html.table(f"round {self.number}", title, heads, rows, left_out)
