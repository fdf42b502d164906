"""The report that a shard produces from one pass over the updates, and how reports are merged.

Each shard reads its own tensors from every update and sends its report to all the others, so they
all make the same decisions. Merged in any order, the reports equal a single process's report bit
for bit, because numbers are kept per tensor and later added in schema order.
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
    """Why an update was rejected: a CamelCase reason and a message (`sentence`) for its sender.

    `candidate` is the update's number. `at` locates the fault as (tensor number, element), so that
    of several faults the first in schema order is reported.
    """

    candidate: int
    reason: str
    sentence: str
    at: tuple[int, int] = (-1, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """What a valid receipt states about its update.

    Attributes:
        size: Size of the update's file in bytes.
        length: Learning rate times norm (see `fedtrain.optim.effective_steps`), if needed.
        epsilon: The privacy budget that the participant's patients have spent, if there is one.
        signed: The fields of a signed receipt that the manifest keeps.
        boxes: The seeds of a sealed update's masks, encrypted for each key holder.
        reading: The trainer's `READING`, if the update's header states it.
    """

    candidate: int
    samples: int
    digest: str
    size: int
    length: float = 0.0
    epsilon: float | None = None
    signed: Mapping[str, Any] = field(default_factory=dict)
    boxes: Mapping[str, str] = field(default_factory=dict)
    reading: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PassReport:
    """What one shard found in one pass. The first report has only `claims` and `refusals`.

    Attributes:
        complete: Whether no update was rejected. The others are read to the end either way.
        hashes: File → tensor → concatenated hex hashes of its tiles. The files are "base" and
            "state" (current), "model" and "server" (next), and each update's number.
        squares: Tensor → its sum of squares in each update, or 0 if it is not a parameter.
        largest: Tensor → its largest magnitude in each update, then in the strategy's `center`.
        alignment: Tensor → sums over sampled values for the cosines: each update's inner product
            with the combined update, each update's sum of squares, and that of the combined one.
        products: Tensor → inner products of the K updates, fp64 (K, K). Without sharding there is
            only their total, under the name "".
        residuals: A LoRA adapter's factor A → the result of `svd.residual_norms`.
        written: Bytes that this shard wrote to the files "model" and "server", and to its file of
            the patch, which is listed under its own name.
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
        """Parse a report. Raises ValueError if `text` is not one."""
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
    """Merge the reports of all shards, keeping each update's first fault in schema order.

    An update is rejected (ReceiptMismatch) if two shards read different receipts for it.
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
