"""Keeps the noise of a script that uses Opacus from following the training's seed.

Opacus draws its noise and its batches from torch's global generator. Anyone who has the manifest
could repeat a seeded one, and subtract the noise from an update. So once Opacus is imported, the
global generators get a secret state wherever fedtrain would seed them.
"""

import functools
import secrets
import sys
from typing import Any

from fedtrain.participant import recipe_reading

_mark: int | None = None
"""What `torch.initial_seed` returns for as long as the last secret state lasts."""


def is_in_use() -> bool:
    """A recipe never calls Opacus, even if some library has imported it."""
    return "opacus" in sys.modules and recipe_reading.lowest.get() is None


def hide_seeds() -> None:
    """Give the global generators a secret state if Opacus is in use, or else once it is."""
    global _mark
    if not is_in_use():
        _watch_imports()
        return
    import torch

    from fedtrain.privacy.dpsgd import randomness

    torch.manual_seed(secrets.randbits(64))  # for other devices than CUDA's, such as a Mac's GPU
    randomness.reseed_generators()
    # The state begins with the seed that it reports, which has no effect on the numbers.
    state = torch.get_rng_state()
    state[:8] = torch.tensor(list(secrets.token_bytes(8)), dtype=torch.uint8)
    torch.set_rng_state(state)
    _mark = torch.initial_seed()


def is_seeded() -> bool:
    """Whether the script has seeded torch since its generator got a secret state."""
    return _mark is not None and is_in_use() and sys.modules["torch"].initial_seed() != _mark


class _ImportWatcher:
    """Finds no module, but notices when Opacus loads its own. Libraries that only check whether it
    is installed don't cause that."""

    def find_spec(self, name: str, *_: Any) -> None:
        if name == "opacus.privacy_engine":
            hide_seeds()


@functools.cache
def _watch_imports() -> None:
    sys.meta_path.insert(0, _ImportWatcher())
