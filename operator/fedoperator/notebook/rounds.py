"""One round of a training, with the values of its FederatedRound."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.notebook import html
from fedoperator.notebook.model import StateDict

ModelLoader = Callable[[GlobalModel | None, "str | Path | None"], StateDict]


@dataclass(frozen=True, slots=True)
class Round:
    """A finished round. record: the FederatedRound of the round, with all its fields."""

    record: FederatedRound
    _read: ModelLoader = field(repr=False, compare=False)

    @property
    def number(self) -> int:
        """Number of the round, counted from 1."""
        return self.record.spec.round

    @property
    def metrics(self) -> Mapping[str, float]:
        """Metrics of the round's global model; empty if the model was not evaluated."""
        return dict(self.record.status.metrics)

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
        """Each invited participant without an accepted update → the reason, in one word."""
        return {p.name: p.reason or p.state for p in self.participants if p.state != "Accepted"}

    @property
    def samples(self) -> int:
        """Number of samples on which the accepted participants trained in this round, in the unit
        of spec.weight."""
        return sum(p.samples or 0 for p in self.participants if p.state == "Accepted")

    @property
    def seconds(self) -> float | None:
        """Seconds from the start of the round until its global model was published."""
        status = self.record.status
        if status.started_at is None or status.published_at is None:
            return None
        return (status.published_at - status.started_at).total_seconds()

    @property
    def digest(self) -> str | None:
        """Digest of the round's global model."""
        model = self.record.status.global_model
        return model.digest if model is not None else None

    def trained(self) -> dict[str, float]:
        """Mean of each training metric over the accepted participants, with the same weights as
        their updates."""
        status = self.record.status
        reported = sorted({name for p in self.participants for name in p.metrics})
        means = {name: status.training_metric(name) for name in reported}
        return {name: mean for name, mean in means.items() if mean is not None}

    def model(self, exchange: str | Path | None = None) -> StateDict:
        """Load the round's global model, if the exchange volume still has this model. exchange: the
        folder that holds the exchange, as for `Run.model`."""
        return self._read(self.record.status.global_model, exchange)

    def __repr__(self) -> str:
        words = [f"{name}={value:.4g}" for name, value in sorted(self.metrics.items())]
        accepted = f"accepted {len(self.accepted)}/{len(self.participants)}"
        return f"<Round {' '.join([str(self.number), accepted, *words])}>"

    def _repr_html_(self) -> str:
        rows = [
            [
                p.name,
                p.state,
                "" if p.samples is None else p.samples,
                "" if p.weight is None else f"{p.weight:.1%}",
                html.format_metrics(p.metrics),
                "" if p.seconds is None else f"{p.seconds:.1f}",
                "" if p.state == "Accepted" else p.message or p.reason,
            ]
            for p in self.participants[: html.MAX_ROWS]
        ]
        heads = ["participant", "state", "samples", "weight", "metrics", "seconds", "why not"]
        left_out = len(self.participants) - html.MAX_ROWS, "participants"
        title = html.format_metrics(self.metrics)
        return html.table(f"round {self.number}", title, heads, rows, left_out)
