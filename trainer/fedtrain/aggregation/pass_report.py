"""Defines the report in which a process of the aggregator says what it found in the updates.

If several processes (shards) share an aggregation, each sends its report to all others, so that all
make the same decisions.

Each shard reads its own part of the tensors from every update, and writes its findings into a
`PassReport`. The merged reports of all shards equal the report of a single process to the last bit,
in whatever order they are merged. The aggregator adds up a report's numbers of single tensors in
the schema's order, so that the sums have the same bits.
"""

import base64
import dataclasses
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import numpy as np

from fedtrain.files.layout import Array

_PLAIN_FIELDS = ("complete", "hashes", "squares", "largest", "alignment", "residuals", "written")


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejection:
    """Why an update is refused: a CamelCase reason, and one sentence for the participant.

    candidate: the update's number in the sorted list of candidates. at: the place of the fault, as
    (number of the tensor in the schema, element). If an update has several faults, the refusal
    names the first one in the schema's order.
    """

    candidate: int
    reason: str
    sentence: str
    at: tuple[int, int] = (-1, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The values that a valid receipt states about its update.

    size: bytes of the update's file. length: the receipt's learning rate times its norm, see
    `fedtrain.optim.round_length`, or 0 if the strategy does not need the length. signed: the values of a
    signed receipt that the manifest keeps. boxes: for each key holder, the encrypted seeds of a
    sealed update's masks. epsilon: the privacy budget that the participant's patients have spent,
    or None without a budget.
    """

    candidate: int
    samples: int
    digest: str
    size: int
    length: float = 0.0
    epsilon: float | None = None
    signed: Mapping[str, Any] = field(default_factory=dict)
    boxes: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class PassReport:
    """The findings of one process after it has read its part of all updates once (a pass).

    The first report of an aggregation is about receipts and headers, and has `claims` and
    `refusals` only.

    complete: whether the process refused no update. A process reads every update to the end, even
    after a refusal.

    hashes: file → tensor → the hex hashes of its tiles, joined. In `hashes`, "base" and "state" are
    the current model and strategy state, "model" and "server" the next ones. An update's number
    names its file.

    squares: tensor → the sum of squares of its values in each update, or 0 if the tensor is no
    parameter. largest: tensor → the largest magnitude of its values in each update, then in the
    strategy's own tensor `center`, if there is one.

    alignment: tensor → sums over some of its values, from which the updates' cosines are computed.
    For each tensor, `alignment` holds each update's inner product with the combined update, each
    update's sum of squares, and the combined update's sum of squares.

    products: tensor → inner products of the K updates, fp64 (K, K). If a single process does the
    aggregation, `products` holds only the sum over all tensors, under the name "".

    residuals: name of a LoRA adapter's factor A → the result of `svd.residual_norms` for the adapter.

    written: bytes that this process wrote into the files "model" and "server".
    """

    complete: bool = True
    refusals: tuple[Rejection, ...] = ()
    claims: tuple[Claim, ...] = ()
    hashes: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    squares: Mapping[str, tuple[float, ...]] = field(default_factory=dict)
    largest: Mapping[str, tuple[float, ...]] = field(default_factory=dict)
    alignment: Mapping[str, tuple[float, ...]] = field(default_factory=dict)
    products: Mapping[str, Array] = field(default_factory=dict)
    residuals: Mapping[str, tuple[float, float]] = field(default_factory=dict)
    written: Mapping[str, int] = field(default_factory=dict)

    def to_json(self) -> str:
        """The report as one line of JSON; `from_json` returns the same values, to the last bit."""
        document = {name: getattr(self, name) for name in _PLAIN_FIELDS}
        document["refusals"] = [dataclasses.asdict(rejection) for rejection in self.refusals]
        document["claims"] = [dataclasses.asdict(claim) for claim in self.claims]
        document["products"] = {name: _encode_array(array) for name, array in self.products.items()}
        return json.dumps(document, separators=(",", ":"), sort_keys=True)

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read a report from JSON.

        Raises ValueError with a one-sentence message if `text` is not a report.
        """
        try:
            document: dict[str, Any] = json.loads(text)
            document["refusals"] = tuple(
                Rejection(**{**entry, "at": tuple(entry["at"])}) for entry in document["refusals"]
            )
            document["claims"] = tuple(Claim(**entry) for entry in document["claims"])
            for name in ("squares", "largest", "alignment", "residuals"):
                document[name] = {key: tuple(row) for key, row in document[name].items()}
            document["products"] = {
                name: _decode_array(entry) for name, entry in document["products"].items()
            }
            return cls(**document)
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise ValueError(f"not a report: {error}") from error


def merge_reports(reports: Sequence[PassReport]) -> PassReport:
    """Merge the reports of all shards; keep only the first fault of each update, in schema order.

    If two shards read different receipts for the same update, `merge_reports` refuses the update
    (ReceiptMismatch).
    """
    rejections = [rejection for report in reports for rejection in report.refusals]
    claims: dict[int, Claim] = {}
    for claim in (claim for report in reports for claim in report.claims):
        if claims.setdefault(claim.candidate, claim) != claim:
            message = "the receipt changed while it was read"
            rejections.append(
                Rejection(candidate=claim.candidate, reason="ReceiptMismatch", sentence=message)
            )
    hashes: dict[str, dict[str, str]] = {}
    for report in reports:
        for source, tensors in report.hashes.items():
            hashes.setdefault(source, {}).update(tensors)
    names = sorted({name for report in reports for name in report.written})
    first = {
        rejection.candidate: rejection
        for rejection in sorted(rejections, key=lambda one: (one.at, one.reason), reverse=True)
    }
    return PassReport(
        complete=all(report.complete for report in reports),
        refusals=tuple(first[candidate] for candidate in sorted(first)),
        claims=tuple(claims[candidate] for candidate in sorted(claims.keys() - first.keys())),
        hashes=hashes,
        squares=_merge_dicts(report.squares for report in reports),
        largest=_merge_dicts(report.largest for report in reports),
        alignment=_merge_dicts(report.alignment for report in reports),
        products=_merge_dicts(report.products for report in reports),
        residuals=_merge_dicts(report.residuals for report in reports),
        written={name: sum(report.written.get(name, 0) for report in reports) for name in names},
    )


def _merge_dicts(parts: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    return {name: value for part in parts for name, value in part.items()}


def _encode_array(array: Array) -> list[Any]:
    return [list(array.shape), base64.b64encode(array.astype("<f8").tobytes()).decode()]


def _decode_array(entry: list[Any]) -> Array:
    shape, text = entry
    return np.frombuffer(base64.b64decode(text, validate=True), "<f8").reshape(shape)
