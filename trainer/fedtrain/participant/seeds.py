"""Random seeds for each round, participant and rank; a repeated round gives the same result.

A seed is the first four bytes (big endian) of the SHA-256 of a text:

    fedtrain/<spec seed>/<round>/<participant>[/<rank>][/<secret>]

If updates are sealed, the hashed text ends with a secret of the participant. Without the secret,
somebody could repeat the training without this participant, and roughly compute the participant's
update.

A seed has 32 bits, because numpy's legacy generator accepts at most 32 bits.
"""

import hashlib
import random
import sys
from collections.abc import Mapping
from typing import Any

from fedtrain.participant import opacus_noise


def derive(
    seed: int, round_number: int, participant: str, rank: int | None = None, secret: str = ""
) -> int:
    """The seed of one rank; without `rank`, the seed that all ranks of a participant share."""
    parts = ["fedtrain", str(seed), str(round_number), participant]
    if rank is not None:
        parts.append(str(rank))
    if secret:
        parts.append(secret)
    return int.from_bytes(hashlib.sha256("/".join(parts).encode()).digest()[:4], "big")


def reseed(seed: int) -> None:
    """Seed the generators of Python, and of numpy and torch (all devices) if they are loaded.
    A script that uses Opacus gets secret states instead."""
    random.seed(seed)
    if "numpy" in sys.modules:
        import numpy

        numpy.random.seed(seed)
    if "torch" in sys.modules:
        import torch

        torch.manual_seed(seed)
    opacus_noise.hide_seeds()


def get_rng_states() -> dict[str, Any]:
    """The states of the loaded random generators of Python, numpy and torch (all devices)."""
    states: dict[str, Any] = {"python": random.getstate()}
    if "numpy" in sys.modules:
        import numpy

        states["numpy"] = numpy.random.get_state()
    if "torch" in sys.modules:
        import torch

        states["torch"] = torch.get_rng_state()
        if torch.cuda.is_available():
            states["cuda"] = torch.cuda.get_rng_state_all()
    return states


def set_rng_states(states: Mapping[str, Any]) -> None:
    """Restore the states that `get_rng_states` returned; other random generators do not change."""
    random.setstate(states["python"])
    if "numpy" in states:
        import numpy

        numpy.random.set_state(states["numpy"])
    if "torch" in states:
        import torch

        torch.set_rng_state(states["torch"])
        for device, state in enumerate(states.get("cuda", ())[: torch.cuda.device_count()]):
            # Until CUDA starts, torch only queues this call, and an earlier seed would undo it.
            torch.cuda.init()  # type: ignore[no-untyped-call]
            torch.cuda.set_rng_state(state, device)
    opacus_noise.hide_seeds()  # the states may be from before it was imported
