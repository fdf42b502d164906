"""Writes the trained model minus the global one, tile by tile: plain, compressed or masked."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from fedtrain.checkpoint.round_state import RoundStateWriter
from fedtrain.distributed.shared_file import SharedWriter
from fedtrain.files import codecs
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import TensorSpec
from fedtrain.models.adapters import check_frozen
from fedtrain.models.weights import TILE, Weights, align_tiles
from fedtrain.participant.global_model import GlobalModel
from fedtrain.participant.publishing.errors import check_finite

if TYPE_CHECKING:
    from fedtrain.sealing.masks import UpdateMasker


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateWriter:
    """Fills an update's file. state: where a codec keeps its error for the next update."""

    file: SharedWriter
    codec: codecs.Codec | None
    seal: UpdateMasker | None
    state: RoundStateWriter

    def write(self, weights: Weights, base: GlobalModel) -> bool:
        """Write this rank's part of each tensor, and return whether any weight has changed."""
        has_changed = False
        for spec in base.schema.tensors:
            if spec.kind == "frozen":
                check_frozen(spec.name, weights.deltas(spec.name, base.tiles(spec.name)))
                continue
            for start, tile in self._compute_tiles(spec, weights, base):
                if not has_changed and spec.kind != "integer":
                    has_changed = bool(tile.any())
                self._write_tile(spec, start, tile)
        return has_changed

    def _get_codec(self, spec: TensorSpec) -> codecs.Codec | None:
        """Only parameters are compressed."""
        return self.codec if spec.kind == "parameter" else None

    def _compute_tiles(self, spec: TensorSpec, weights: Weights, base: GlobalModel) -> Tiles:
        """The tensor's update, in tiles that split no block of the masks or the codec."""
        codec = self._get_codec(spec)
        unit = None
        if self.seal is not None:
            unit = 4  # see fedtrain.sealing.fixed_point.mask_offsets
        elif codec is not None:
            unit = codec.unit
        if spec.kind == "integer":
            tiles = weights.values(spec.name)
        else:
            tiles = weights.deltas(spec.name, base.tiles(spec.name), unit or 1)
        return align_tiles(tiles, unit)

    def _write_tile(self, spec: TensorSpec, start: int, tile: Array) -> None:
        codec = self._get_codec(spec)
        if self.seal is not None:
            masked = self.seal.mask(spec.name, start, check_finite(spec, tile))
            self.file.write(spec.name, start, masked)
        elif codec is not None:
            self._write_encoded(codec, spec, start, tile)
        else:
            self.file.write(spec.name, start, check_finite(spec, tile))

    def _write_encoded(
        self, codec: codecs.Codec, spec: TensorSpec, start: int, deltas: Array
    ) -> None:
        wanted = check_finite(spec, self.state.add_residual(spec.name, start, deltas))
        parts = codec.encode(wanted)
        # A codec may round the largest numbers to infinity, so check the decoded values, too.
        sent = check_finite(spec, codecs.to_fp32(codec.decode(parts, wanted.size)))
        for number, (part, values) in enumerate(zip(codec.parts(spec.shape), parts, strict=True)):
            first, _ = codec.part_range(number, start, start + wanted.size)
            self.file.write(spec.name + part.suffix, first, values)
        if self.state.feedback:
            self.state.write_residual(spec.name, start, np.subtract(wanted, sent, out=sent))


def keep_tiles_in_heap() -> None:
    """Keep glibc from returning each tile's temporary arrays to the system, and faulting them in.

    It trims its heap once twice the largest freed allocation is unused; see mallopt(3).
    """
    np.empty(4 * TILE, np.float32)
