"""The rules by which a recipe sizes its passes on a GPU.

The recipe applies them to the memory that it measures, and `fedtrain plan` to its estimates.
"""

import math
from collections.abc import Sequence

Shape = tuple[int, int]
"""The rows of a pass, and their width in tokens."""

GPU_TOKENS = 4096
"""Enough tokens to keep a GPU busy, so that a larger micro-batch would only take memory."""
FRAGMENTATION = 1.25
"""A pass is given this multiple of what it allocates, because real ones vary in shape."""
PIECE_BYTES = 256 << 20
"""The logits of one piece of the loss: 441 tokens of Qwen3. Far fewer would leave a GPU idle."""
LEAST_MARGIN = 3 * PIECE_BYTES
"""A piece needs several blocks of its size, and a small tensor can keep each from being reused."""
MAX_VECTOR_VALUES = 1 << 27
"""The most trained weights whose gradient a private step copies into one vector, of 512 MiB."""

_FEWEST_TOKENS = 128


def list_shapes(width: int, *, packed: bool) -> list[Shape]:
    """The passes to try for rows of at most `width` tokens, each about twice the one before.

    Each takes at least the memory of any pass that has no more tokens. A packed pass is one row.
    """
    shapes, tokens = [], GPU_TOKENS
    while tokens >= _FEWEST_TOKENS:
        shapes.append((max(1, tokens // width), min(width, tokens)))
        tokens //= 2
    usable = {shape for shape in shapes if not packed or shape[0] == 1}
    return sorted(usable) or [(1, width)]


def list_keeping_shapes(shapes: Sequence[Shape], longest: int) -> list[Shape]:
    """The passes of which one must fit amply for activations to be kept, with the largest first.

    These are the two largest of `list_shapes`, because smaller ones could leave a GPU more idle
    than recomputing does. Each must also have room for a record of `longest` tokens.
    """
    enough = {shape if math.prod(shape) >= longest else (1, longest) for shape in shapes[-2:]}
    return sorted(enough, key=math.prod, reverse=True)


def is_ample(need: float, free: float, least_margin: int = LEAST_MARGIN) -> bool:
    """Whether a pass that allocates `need` bytes fits with a margin.

    That is at least `least_margin` bytes, unless the whole pass is smaller than a piece.
    """
    if need >= PIECE_BYTES and need + least_margin > free:
        return False
    return need * FRAGMENTATION <= free
