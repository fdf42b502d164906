"""Random fp32 values whose blocks of 128 are hard to quantize."""

import numpy as np

LARGEST = float(np.finfo(np.float32).max)


def awkward_values(seed: int, count: int) -> np.ndarray:
    """Finite values: zeros, ties, outliers and heavy tails, from subnormal to the largest."""
    rng = np.random.default_rng(seed)
    blocks = [np.zeros(0)]
    for _ in range(0, count, 128):
        shapes = (
            rng.normal(size=128),
            rng.standard_cauchy(128),
            rng.normal(size=128) * (rng.random(128) < 0.03),
            rng.choice([-1.0, 1.0], 128),
            rng.integers(-14, 15, 128) / 2,
            rng.choice([-0.0, 0.0], 128),
        )
        powers = (0, -100, -101, -140, 127, int(rng.integers(-149, 128)))
        blocks.append(shapes[rng.integers(len(shapes))] * 2.0 ** int(rng.choice(powers)))
    return np.clip(np.concatenate(blocks)[:count], -LARGEST, LARGEST).astype(np.float32)
