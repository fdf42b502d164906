"""Decides which participants' updates are accepted, and with what weight."""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Self

from fedtrain import contract
from fedtrain.aggregation.shard_report import Claim, PassReport, Rejection
from fedtrain.aggregation.storage.tile_hashes import digest_from_tiles
from fedtrain.aggregation.validate.verdicts import Verdicts, VerdictsError
from fedtrain.common.job_log import log
from fedtrain.contract import AggregateTask
from fedtrain.errors import ContractError
from fedtrain.files.layout import TensorType
from fedtrain.files.manifest import Accepted, Rejected
from fedtrain.strategies import Strategy

_DIGITS = 6
"""Significant digits of a norm in a manifest: few enough that all machines agree on them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidates:
    """The updates that are still accepted (`claims`) and the rejected ones, by number.

    An update's number is the index of its (participant, attempt) in the sorted `attempts`.
    """

    attempts: tuple[tuple[str, int], ...]
    claims: Mapping[int, Claim] = field(default_factory=dict)
    rejections: Mapping[int, Rejection] = field(default_factory=dict)

    @property
    def accepted(self) -> list[Claim]:
        """The accepted updates, in participant order."""
        return [self.claims[number] for number in sorted(self.claims)]

    @property
    def size(self) -> int:
        """The total size of the accepted updates in bytes."""
        return sum(claim.size for claim in self.claims.values())

    def participant(self, claim: Claim) -> str:
        return self.attempts[claim.candidate][0]

    def reject(self, rejections: Iterable[Rejection]) -> Self:
        out = {**self.rejections, **{rejection.candidate: rejection for rejection in rejections}}
        claims = {number: claim for number, claim in self.claims.items() if number not in out}
        return replace(self, claims=claims, rejections=out)

    def reject_all(self, reason: str, message: str) -> Self:
        return self.reject(
            Rejection(candidate=number, reason=reason, sentence=message) for number in self.claims
        )


def reject_and_log(candidates: Candidates, rejections: Sequence[Rejection]) -> Candidates:
    for rejection in rejections:
        participant, attempt = candidates.attempts[rejection.candidate]
        log(f"rejected {participant}, attempt {attempt}: {rejection.reason}: {rejection.sentence}")
    return candidates.reject(rejections)


def find_invalid(
    candidates: Candidates,
    report: PassReport,
    algorithm: str,
    list_tensors: Callable[[str], Iterable[TensorType]],
) -> list[Rejection]:
    """Find the updates with invalid values, or with a digest that differs from their receipt's.

    `list_tensors` returns the tensors in a given participant's update file.
    """
    invalid = {rejection.candidate: rejection for rejection in report.refusals}
    for claim in candidates.accepted:
        if (number := claim.candidate) in invalid:
            continue
        tensors = list_tensors(candidates.participant(claim))
        digest = digest_from_tiles(algorithm, tensors, report.hashes[str(number)])
        if digest != claim.digest:
            message = f"the file's digest is {digest}, but the receipt says {claim.digest:.80}"
            invalid[number] = Rejection(candidate=number, reason="DigestMismatch", sentence=message)
    return list(invalid.values())


def check_quorum(task: AggregateTask, strategy: Strategy, candidates: Candidates) -> None:
    """Raise VerdictsError (TooFewAccepted) unless enough updates are left, with some weight."""
    if sum(_raw_weights(task, candidates)) == 0:
        message = f"no participant reported any {task.weight.lower()} in this round"
        candidates = candidates.reject_all("SamplesMissing", message)
    count, needed = len(candidates.claims), max(task.minimum, strategy.minimum, 1)
    if count < needed:
        verdicts = Verdicts(
            candidates=task.candidates,
            accepted=list_accepted(candidates, [0.0] * count, [0.0] * count, [None] * count),
            rejected=list_rejected(candidates),
        )
        who = strategy.name if strategy.minimum > task.minimum else "the quorum"
        message = f"too few valid updates ({count} of the {needed} that {who} needs)"
        raise VerdictsError("TooFewAccepted", message, verdicts.to_result({}, task.missing))


def compute_weights(task: AggregateTask, candidates: Candidates) -> list[float]:
    """Return the accepted updates' weights n_k / n, where n is the sum of all n_k.

    n_k is the samples or tokens that participant k has reported, as `contract.compute_weights`
    counts them.
    """
    amounts = _raw_weights(task, candidates)
    total = sum(amounts)
    return [amount / total for amount in amounts]


def list_accepted(
    candidates: Candidates,
    weights: Sequence[float],
    squares: Sequence[float],
    cosines: Sequence[float | None],
) -> tuple[Accepted, ...]:
    """Build the manifest's entries for the accepted updates."""
    return tuple(
        Accepted(
            participant=candidates.participant(claim),
            attempt=candidates.attempts[claim.candidate][1],
            weight=weight,
            samples=claim.samples,
            digest=claim.digest,
            epsilon=claim.epsilon,
            norm=float(f"{math.sqrt(square):.{_DIGITS}g}"),
            cosine=None if cosine is None else round(cosine, _DIGITS - 1),
            **claim.signed,
        )
        for claim, weight, square, cosine in zip(
            candidates.accepted, weights, squares, cosines, strict=True
        )
    )


def list_rejected(candidates: Candidates) -> tuple[Rejected, ...]:
    """Build the manifest's entries for the rejected updates."""
    return tuple(
        Rejected(
            participant=candidates.attempts[number][0],
            attempt=candidates.attempts[number][1],
            reason=rejection.reason,
            sentence=rejection.sentence,
        )
        for number, rejection in sorted(candidates.rejections.items())
    )


def _raw_weights(task: AggregateTask, candidates: Candidates) -> list[int]:
    samples = [claim.samples for claim in candidates.accepted]
    try:
        return contract.compute_weights(samples, task.weight, task.weight_max)
    except ValueError as error:
        raise ContractError("BadTask", str(error)) from error
