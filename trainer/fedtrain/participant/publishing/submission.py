"""The numbers that a script reports for a round or an evaluation."""

from collections.abc import Mapping
from dataclasses import dataclass

from fedtrain.contract import COUNTS_SIZE_LIMIT, Counts, encode_counts, name_counts_file
from fedtrain.errors import ContractError


@dataclass(frozen=True, slots=True, kw_only=True)
class Submission:
    """The result that a script submits for a round.

    seconds: time from the start of the loop's body to `submit`. steps, learning_rate, norm: the
    round's optimizer steps, see `fedtrain.optim.effective_steps`; the last two are None unless the
    strategy needs them. epsilon: what this training has spent of the privacy budget, if it has one.
    counts: the counts behind the metrics of an evaluation. not_finite: the metrics that it found to
    be NaN or infinite, which `metrics` omits.
    """

    samples: int
    steps: int = 0
    learning_rate: float | None = None
    norm: float | None = None
    seconds: float = 0.0
    metrics: Mapping[str, float]
    epsilon: float | None = None
    counts: Counts | None = None
    not_finite: tuple[str, ...] = ()

    @property
    def length(self) -> float:
        """The round's length η ‖a‖₁, as `fedtrain.optim.effective_steps` defines it."""
        assert self.learning_rate is not None, "counted"
        assert self.norm is not None, "counted"
        return self.learning_rate * self.norm


def build_counts_file(**parts: Counts | None) -> dict[str, str]:
    """The file with the counts, if all parts have some. Raises ContractError if it is too large."""
    given = {part: counts for part, counts in parts.items() if counts is not None}
    if len(given) < len(parts):
        return {}
    if len(text := encode_counts(given)) > COUNTS_SIZE_LIMIT:
        message = f"the counts take more than {COUNTS_SIZE_LIMIT >> 20} MiB; use shorter labels"
        raise ContractError("BadMetric", message)
    return {name_counts_file(given["metrics"]): text}
