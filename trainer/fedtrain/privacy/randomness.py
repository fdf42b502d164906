"""Random generators for noise and sampling, which never follow from the public seed.

torch's generator for the CPU keeps only 32 bits of a seed, so an attacker could search for the
noise and subtract it. So `create_generator` sets the whole state of torch's generator. The random
generators are not cryptographic.
"""

import os
import struct

import numpy as np
import torch

_WORDS = 624
_HEAD = struct.Struct("<QiiQ")
"""The first fields of the state of torch's Mersenne Twister: seed, left, seeded, next."""


def create_generator(device: torch.device) -> torch.Generator:
    """Make a random generator whose whole state comes from the operating system."""
    made = torch.Generator(device)
    if made.device.type != "cpu":  # a GPU generator's state is a seed of 64 bits
        made.manual_seed(int.from_bytes(os.urandom(8), "little"))
        return made
    words = np.frombuffer(os.urandom(4 * _WORDS), np.uint32).astype(np.uint64)
    state = bytearray(made.get_state().numpy().tobytes())
    begin, end = _HEAD.size, _HEAD.size + words.nbytes
    state[:begin] = _HEAD.pack(0, 1, 1, 0)
    state[begin:end] = words.tobytes()
    made.set_state(torch.frombuffer(state, dtype=torch.uint8))
    return made
