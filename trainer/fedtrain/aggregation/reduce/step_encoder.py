"""Encodes the step of the global model as a patch, with error feedback.

    s = (target - w) + e;    w' = w + decode(encode(s));    e' = s - (w' - w)

`target` is the model that the strategy asks for, and e the remainder that earlier patches left out.
This is the server's half of Tang, Yu, Lian, Zhang and Liu, "DoubleSqueeze: parallel stochastic
gradient descent with double-pass error-compensated compression", ICML 2019 (arXiv:1905.05973).
"""

from dataclasses import dataclass

import numpy as np

from fedtrain.aggregation.work_units import Unit
from fedtrain.files.codecs import Codec
from fedtrain.files.layout import Array
from fedtrain.files.patches import add_step
from fedtrain.files.tensorfile import TensorWriter

REMAINDER = "remainder"
"""The slot of the server's state that holds e."""


@dataclass(frozen=True, slots=True)
class PatchFile:
    """One shard's file of a patch, and the codec of its parameters."""

    codec: Codec
    file: TensorWriter


class StepEncoder:
    """Encodes one unit of a parameter, whose pieces must arrive in order.

    The size of a piece depends on the updates' codec and the number of threads, but the patch must
    not. So the values of an incomplete block wait for the next piece.
    """

    def __init__(self, patch: PatchFile, unit: Unit) -> None:
        self._codec, self._file = patch.codec, patch.file
        self._name, self._count = unit.tensor.spec.name, unit.tensor.count
        self._parts = patch.codec.parts(unit.tensor.spec.shape)
        self._block = patch.codec.unit or 1
        assert unit.start % self._block == 0, "a tile holds whole blocks"
        self._position = unit.start
        self._base = self._step = np.empty(0, np.float32)

    def encode(self, base: Array, step: Array) -> tuple[int, Array, Array]:
        """Write the next piece of the finite step s to the patch; `step` may be overwritten.

        Returns (start, w', e') for the blocks that are now complete, which may be none.
        """
        if self._base.size:
            base, step = np.concatenate([self._base, base]), np.concatenate([self._step, step])
        start, count = self._position, base.size
        if start + count < self._count:
            count -= count % self._block
        self._position += count
        self._base, self._step = base[count:].copy(), step[count:].copy()
        base, step = base[:count], step[:count]
        if not count:
            return start, base, step
        encoded = self._codec.encode(step)
        for number, (part, values) in enumerate(zip(self._parts, encoded, strict=True)):
            first, _ = self._codec.part_range(number, start, start + count)
            self._file.write(self._name + part.suffix, first, values)
        model = add_step(base, self._codec, encoded, np.empty_like(base))
        # Subtract what the model really moved, so that rounding in the addition is fed back too.
        return start, model, np.subtract(step, model - base, out=step)
