"""Estimates a site's transfers with each compression, and the disk space of error feedback."""

from collections.abc import Iterator
from dataclasses import dataclass

from fedoperator.api.aggregation import Compression
from fedoperator.api.participant import Scratch
from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation.cross_field import SPEC_RULES
from fedoperator.forecast import file_sizes
from fedoperator.forecast.file_sizes import ModelSize
from fedtrain.contract import CODECS

_DENSE_CODECS = tuple(name for name, info in CODECS.items() if info.is_dense)
"""The codecs that work in both directions, from the largest to the smallest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfers:
    """What one site transfers in a round, if it also took part in the previous round.

    Attributes:
        codec, download: the fields of spec.compression.
        down, up: bytes of the patch or the model, and of the largest update.
        seconds: the time of both transfers, one after the other, on a full line.
        needs_scratch: whether a participant lacks the scratch volume that the codec needs.
    """

    codec: str | None
    download: str | None
    down: int
    up: int
    seconds: float
    needs_scratch: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LineForecast:
    """A site's transfers over a line of `bits_per_second` in each direction.

    Attributes:
        first_seconds: the time of the transfers in a site's first round, with the whole model.
        final_seconds: the time in which a site of the last round gets the final model, or None if
            the training makes or shares none.
        faster: other settings of spec.compression that the spec allows, each faster than the last.
    """

    bits_per_second: float
    first_seconds: float
    final_seconds: float | None
    current: Transfers
    faster: tuple[Transfers, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Remainders:
    """Bytes that error feedback takes on a participant's scratch, and with each global model."""

    participant: int
    exchange: int


def estimate_line(spec: TrainingSpec, model: ModelSize, bits_per_second: float) -> LineForecast:
    found = [_estimate_transfers(spec, model, bits_per_second)]
    for candidate in _list_candidates(spec, model):
        transfers = _estimate_transfers(candidate, model, bits_per_second)
        if transfers.seconds < found[-1].seconds:
            found.append(transfers)
    first = file_sizes.file_bytes(model.tensors) + found[0].up
    has_result = spec.rounds > 0 and spec.share_result is not False
    return LineForecast(
        bits_per_second=bits_per_second,
        first_seconds=8 * first / bits_per_second,
        final_seconds=8 * found[0].down / bits_per_second if has_result else None,
        current=found[0],
        faster=tuple(found[1:]),
    )


def estimate_remainders(spec: TrainingSpec, model: ModelSize) -> Remainders:
    """A participant keeps two remainders, as its latest update may not have been accepted."""
    one = sum(tensor.nbytes for tensor in model.tensors if tensor.kind == "parameter")
    has_feedback = spec.upload_codec is not None and CODECS[spec.upload_codec["name"]].feedback
    stores = has_feedback and any(participant.has_scratch for participant in spec.participants)
    return Remainders(
        participant=2 * one if stores else 0, exchange=one if spec.download_codec else 0
    )


def _list_candidates(spec: TrainingSpec, model: ModelSize) -> Iterator[TrainingSpec]:
    """For each codec, the spec with that codec in each direction where it is allowed and helps."""
    best = spec
    for name in _DENSE_CODECS:
        for change in ({"codec": name, "block": None, "fraction": None}, {"download": name}):
            given = best.compression or Compression.model_construct()
            changed = best.replace(compression=given.replace(**change))
            is_smaller = sum(_count_bytes(changed, model)) < sum(_count_bytes(best, model))
            if is_smaller and _is_allowed(_add_scratch(changed)):
                best = changed
        yield best


def _estimate_transfers(spec: TrainingSpec, model: ModelSize, bits_per_second: float) -> Transfers:
    down, up = _count_bytes(spec, model)
    return Transfers(
        codec=spec.compression.codec if spec.compression else None,
        download=spec.compression.download if spec.compression else None,
        down=down,
        up=up,
        seconds=8 * (down + up) / bits_per_second,
        needs_scratch=not _is_allowed(spec),
    )


def _count_bytes(spec: TrainingSpec, model: ModelSize) -> tuple[int, int]:
    """(down, up) in a round. A site takes the whole model if that is smaller than the patch."""
    whole = file_sizes.file_bytes(model.tensors)
    by_rank = {participant.adapter_rank: participant for participant in spec.participants}
    up = max(file_sizes.update_bytes(model, spec, one) for one in by_rank.values())
    return min(whole, file_sizes.patch_bytes(model, spec) or whole), up


def _is_allowed(spec: TrainingSpec) -> bool:
    return all(rule.check(spec) for rule in SPEC_RULES if rule.field.startswith("compression"))


def _add_scratch(spec: TrainingSpec) -> TrainingSpec:
    scratch = Scratch(claim_name="scratch")
    return spec.replace(participants=[one.replace(scratch=scratch) for one in spec.participants])
