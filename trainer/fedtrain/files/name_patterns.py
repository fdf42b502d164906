"""Chooses the tensors that participants exchange, by the name patterns in `spec.exchange`."""

from collections.abc import Sequence
from fnmatch import fnmatchcase


def is_exchanged(name: str, include: Sequence[str], exclude: Sequence[str]) -> bool:
    """Whether a tensor is exchanged: `include` is empty or matches it, and `exclude` does not."""
    included = not include or any(fnmatchcase(name, pattern) for pattern in include)
    return included and not any(fnmatchcase(name, pattern) for pattern in exclude)
