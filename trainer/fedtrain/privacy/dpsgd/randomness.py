"""Secret random numbers for the noise and the draws, and secret states for all other generators.

torch's and numpy's generators are not cryptographic: weights without a gradient show their noise
bare, from which anyone could compute the rest of it. So the noise and the draws come from BLAKE3's
keyed output stream, on the CPU.
"""

import math
import os
import random
import struct
from collections.abc import Callable, Iterable

import numpy as np
import torch
from blake3 import blake3
from numpy.typing import NDArray

_LEAST_PAIRS = 1 << 11
"""Small tensors share one computation of normal numbers."""
_WORDS = 624
_HEAD = struct.Struct("<QiiQ")
"""The first fields of the state of torch's Mersenne Twister: seed, left, seeded, next."""
_BLANK_STATE = torch.Generator().get_state().numpy().tobytes()


def draw_key() -> bytes:
    """A new key for a `SecretStream`."""
    return os.urandom(32)


class SecretStream:
    """Random float64 numbers that are the same for everyone who has the key, and unpredictable
    for everyone else."""

    def __init__(self, key: bytes) -> None:
        self._hash = blake3(key=key)
        self._position = 0
        self._normal = np.zeros(0)

    def draw_subset(self, count: int, rate: float) -> NDArray[np.intp]:
        """Each number below `count` with the probability `rate`, rounded down to 32 bits."""
        halves = self._draw_words((count + 1) // 2).view(np.uint32)[:count]
        return np.flatnonzero(halves < int(rate * 2**32))

    def draw_uniform(self, count: int) -> NDArray[np.float64]:
        """Multiples of 2⁻⁵³ in [0, 1)."""
        return (self._draw_words(count) & (2**53 - 1)).astype(np.float64) * 2.0**-53

    def draw_normal(self, count: int) -> NDArray[np.float64]:
        """Standard normal numbers (Box and Muller 1958); a radius of 63 bits reaches 9."""
        if len(self._normal) < count:
            pairs = max(_LEAST_PAIRS, (count + 3) // 4 * 2)
            uniform = torch.from_numpy(np.add(self._draw_words(pairs) & (2**63 - 1), 0.5))
            radius = uniform.mul_(2.0**-63).log_().mul_(-2).sqrt_()
            angle = torch.from_numpy(self._draw_words(pairs // 2).view("<i4") * (math.pi / 2**31))
            both = torch.empty(2, pairs, dtype=torch.float64)
            torch.cos(angle, out=both[0])
            torch.sin(angle, out=both[1])
            self._normal = both.mul_(radius).view(-1).numpy()
        drawn, self._normal = self._normal[:count], self._normal[count:]
        return drawn

    def _draw_words(self, count: int) -> NDArray[np.int64]:
        data = self._hash.digest(8 * count, seek=self._position)
        self._position += len(data)
        return np.frombuffer(data, "<i8")


def reseed_generators(devices: Iterable[torch.device] = ()) -> None:
    """Set the whole state of the global generators, also of `devices`, from the operating system.

    Whoever can replay the dropout masks can tell that one more record has shifted them for all
    later records.
    """
    fill_generators(os.urandom)
    for device in devices:
        if device.type not in ("cpu", "cuda"):
            torch.get_device_module(device).manual_seed(int.from_bytes(os.urandom(8)))


def fill_generators(draw: Callable[[int], bytes], *, reported_seed: int = 0) -> None:
    """Set the whole state of the global generators of Python, numpy and torch (CPU and CUDA).

    On the CPU, `torch.manual_seed` keeps only 32 bits. The whole state of a CUDA generator (Philox)
    is a seed of 64 bits and an offset, of which 60 bits are drawn.

    Args:
        draw: A function that returns so many secret bytes.
        reported_seed: What `torch.initial_seed` will return. It has no effect on the numbers.
    """
    random.seed(int.from_bytes(draw(4 * _WORDS)))
    np.random.seed(np.frombuffer(draw(4 * _WORDS), np.uint32))
    words = np.frombuffer(draw(4 * _WORDS), np.uint32)
    state = _HEAD.pack(reported_seed, 1, 1, 0) + words.astype(np.uint64).tobytes()
    whole = bytearray(state + _BLANK_STATE[len(state) :])
    torch.set_rng_state(torch.frombuffer(whole, dtype=torch.uint8))
    # The script may still move its model to any GPU, or augment its records there.
    if torch.cuda.is_initialized():  # type: ignore[no-untyped-call]
        # Begin with this rank's own GPU, so that ranks with the same bytes draw alike on theirs.
        generators, own = torch.cuda.default_generators, torch.cuda.current_device()
        for generator in (*generators[own:], *generators[:own]):
            generator.manual_seed(int.from_bytes(draw(8)))
            # The offset must be a multiple of 4, and leave room to count.
            generator.set_offset(int.from_bytes(draw(8)) >> 4 << 2)
    elif torch.cuda.is_available():
        torch.cuda.manual_seed_all(int.from_bytes(draw(8)))  # torch applies it when CUDA starts
