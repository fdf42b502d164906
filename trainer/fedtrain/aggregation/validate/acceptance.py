"""Decides which participants' updates are accepted, and with what weight."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

from fedtrain.aggregation.pass_report import Claim, Rejection
from fedtrain.contract import AggregateTask, compute_weight
from fedtrain.errors import ContractError
from fedtrain.files.manifest import Accepted, Rejected

_DIGITS = 6
"""Number of digits of a norm in a manifest, so few that all machines round to the same digits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidates:
    """The accepted updates (`claims`) and the refused ones (`rejections`), by the update's number.

    candidates: (participant, attempt) of each update, sorted; an update's number is its place in
    this list.
    """

    attempts: tuple[tuple[str, int], ...]
    claims: Mapping[int, Claim]
    rejections: Mapping[int, Rejection]

    @property
    def accepted_numbers(self) -> tuple[int, ...]:
        """The numbers of the updates that have not been refused, in participant order."""
        return tuple(sorted(self.claims))

    def reject(self, rejections: Iterable[Rejection]) -> Self:
        """A new `Candidates` in which the updates that `rejections` names are refused, too."""
        out = {**self.rejections, **{rejection.candidate: rejection for rejection in rejections}}
        claims = {number: claim for number, claim in self.claims.items() if number not in out}
        return replace(self, claims=claims, rejections=out)


def compute_weights(
    task: AggregateTask, candidates: Candidates
) -> tuple[Candidates, tuple[float, ...]]:
    """The accepted updates' weights n_k / n, with n_k from `compute_weight`, and n the sum of all n_k.

    `compute_weights` refuses all updates (SamplesMissing) if the receipts count no samples or tokens at
    all.
    """
    amounts = [
        _raw_weight(task, candidates.claims[number].samples)
        for number in candidates.accepted_numbers
    ]
    total = sum(amounts)
    if amounts and total == 0:
        message = f"no participant counted any {task.weight.lower()} in this round"
        rejections = [
            Rejection(candidate=number, reason="SamplesMissing", sentence=message)
            for number in candidates.accepted_numbers
        ]
        return candidates.reject(rejections), ()
    return candidates, tuple(amount / total for amount in amounts)


def list_accepted(
    candidates: Candidates,
    weights: Sequence[float],
    squares: Sequence[float],
    cosines: Sequence[float | None],
) -> tuple[Accepted, ...]:
    """The manifest's entries about the accepted updates.

    squares: the sum of squares of each update's parameters. cosines: the cosine between each update
    and the combined update, see `weighting.compute_cosines`.
    """
    return tuple(
        Accepted(
            participant=candidates.attempts[number][0],
            attempt=candidates.attempts[number][1],
            weight=weight,
            samples=candidates.claims[number].samples,
            digest=candidates.claims[number].digest,
            epsilon=candidates.claims[number].epsilon,
            norm=float(f"{math.sqrt(square):.{_DIGITS}g}"),
            cosine=None if cosine is None else round(cosine, _DIGITS - 1),
            **candidates.claims[number].signed,
        )
        for number, weight, square, cosine in zip(
            candidates.accepted_numbers, weights, squares, cosines, strict=True
        )
    )


def list_rejected(candidates: Candidates) -> tuple[Rejected, ...]:
    """The refused updates, for the manifest and the termination message."""
    return tuple(
        Rejected(
            participant=candidates.attempts[number][0],
            attempt=candidates.attempts[number][1],
            reason=rejection.reason,
            sentence=rejection.sentence,
        )
        for number, rejection in sorted(candidates.rejections.items())
    )


def _raw_weight(task: AggregateTask, samples: int) -> int:
    try:
        return compute_weight(samples, task.weight, task.weight_max)
    except ValueError as error:
        raise ContractError("BadTask", str(error)) from error
