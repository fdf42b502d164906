"""Masks: endless sequences of random uint32, which anybody who knows the seed can compute.

A mask is the keystream of AES-256 in counter mode. Each part of a mask can be computed alone, so
ranks can mask tiles in any order, in constant memory.
"""

import os

import numpy as np
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from fedtrain.files.layout import Array

SEED_BYTES = 32
PIECE = 1 << 18
"""Elements of a mask that a thread computes at a time; few enough to stay in the CPU cache."""

_ZEROS = bytes(4 * PIECE)


def new_seed() -> bytes:
    return os.urandom(SEED_BYTES)


class Keystream:
    """The mask that belongs to a seed; several threads may use one `Keystream` at a time."""

    def __init__(self, seed: bytes) -> None:
        self._key = algorithms.AES(seed)

    def add_to(self, sums: Array, start: int, scratch: Array | None = None) -> None:
        """Add the mask's elements from `start` on, a multiple of 4, to the uint32 array `sums`.

        scratch: an array of `PIECE` uint32, which a thread can use for many calls.
        """
        assert start % 4 == 0, "AES makes four elements at a time"
        scratch = np.empty(min(PIECE, sums.size), np.uint32) if scratch is None else scratch
        nonce = (start // 4).to_bytes(16, "big")
        stream = Cipher(self._key, modes.CTR(nonce)).encryptor()
        for at in range(0, sums.size, PIECE):
            part = sums[at : at + PIECE]
            piece = scratch[: part.size]
            stream.update_into(memoryview(_ZEROS)[: 4 * part.size], piece.view(np.uint8).data)
            np.add(part, piece, out=part)
