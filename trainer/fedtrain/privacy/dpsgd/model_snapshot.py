"""Undoes what a pass leaves in a model, so that one record cannot change the gradient of another.

BigBird, for example, replaces its attention layers at the first short text, and a dynamic rotary
embedding keeps the frequencies of the longest one.

A snapshot has each layer's class and attributes, which include its sublayers, hooks and buffers. It
follows them into built-in containers, configs and tensors, but not into other objects: those may be
an optimizer, a logger or the weights of a quantized layer, which must keep their changes.
"""

from argparse import Namespace
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import chain
from operator import is_
from types import SimpleNamespace
from typing import Any

import torch
from torch import Tensor, nn

from fedtrain import compat

_MAPPINGS = (dict, OrderedDict, defaultdict, Counter)
_CONTAINERS = {*_MAPPINGS, list, deque, set}
_FEW_VALUES = 1 << 16
"""Up to this size, a tensor's values are compared, because `.data` bypasses its version counter."""


class ModelSnapshot:
    """A model's state, except the values of its parameters and persistent buffers.

    persistent: whether to include the values of small persistent buffers, for a caller without a
    `MutationCheck`, which must see their changes. Large ones may be quantized weights.
    """

    def __init__(self, model: nn.Module, *, persistent: bool = False) -> None:
        found = list(_walk(model))
        self._layers = [one for one in found if isinstance(one, nn.Module)]
        self._classes = list(map(type, self._layers))
        containers = [one for one in found if type(one) in _CONTAINERS]
        self._empty = [one for one in containers if not one]  # most are tables of hooks
        self._filled = [(one, one.copy()) for one in containers if one]
        self._views = [one for one, _ in self._filled]
        self._views += [one.values() for one, _ in self._filled if isinstance(one, dict)]
        self._lengths = list(map(len, self._views))
        self._items = list(chain.from_iterable(self._views))

        tensors = [one for one in found if isinstance(one, Tensor)]
        weights = [one for one in tensors if isinstance(one, nn.Parameter) or one.requires_grad]
        weights += [
            buffer
            for layer in self._layers
            for name, buffer in compat.BUFFERS.get(layer).items()
            if buffer is not None and name not in compat.NON_PERSISTENT_BUFFERS.get(layer)
            if not persistent or buffer.numel() > _FEW_VALUES
        ]
        # An attribute may be a view of a weight, and must then follow the training.
        skipped = {0, *map(_locate_memory, weights)}
        self._tensors = [_SavedTensor(one) for one in tensors if _locate_memory(one) not in skipped]

    def _has_other_attributes(self) -> bool:
        """Whether anything was added, removed or replaced; no loop in Python slows this down."""
        return (
            any(self._empty)
            or list(map(type, self._layers)) != self._classes
            or list(map(len, self._views)) != self._lengths
            or not all(map(is_, chain.from_iterable(self._views), self._items, strict=True))
        )

    def restore(self, before_replacing: Callable[[], None] = lambda: None) -> None:
        """Undo all changes. before_replacing: called first if an attribute has to be put back."""
        if self._has_other_attributes():
            before_replacing()
            self._restore_attributes()
        for tensor in self._tensors:
            tensor.restore()

    def _restore_attributes(self) -> None:
        for layer, kind in zip(self._layers, self._classes, strict=True):
            if type(layer) is not kind:
                layer.__class__ = kind
        for container in filter(None, self._empty):
            container.clear()
        for container, content in self._filled:
            container.clear()
            (container.update if isinstance(container, dict | set) else container.extend)(content)
        self._items = list(chain.from_iterable(self._views))  # a set may have another order now


class _SavedTensor:
    def __init__(self, tensor: Tensor) -> None:
        self._tensor, self._device = tensor, tensor.device
        self._is_small = tensor.numel() <= _FEW_VALUES
        self._values = tensor.to(tensor.device if self._is_small else "cpu", copy=True)
        self._marks = self._read_marks()

    def restore(self) -> None:
        is_touched = self._read_marks() != self._marks
        if is_touched or (self._is_small and not torch.equal(self._tensor, self._values)):
            # Not in place, because the tensor may now have another shape, or a record's memory.
            self._tensor.data = self._values.to(self._device, copy=True)
            self._marks = self._read_marks()

    def _read_marks(self) -> tuple[int, int]:
        tensor = self._tensor
        return tensor.data_ptr(), 0 if tensor.is_inference() else compat.VERSION_COUNTER.get(tensor)


def _walk(model: nn.Module) -> Iterator[Any]:
    """Yield the layers and all that they hold, each object once."""
    waiting: list[Any] = list(model.modules())
    seen: set[int] = set()
    while waiting:
        one = waiting.pop()
        if id(one) in seen:
            continue
        seen.add(id(one))
        yield one
        if type(one) in _MAPPINGS:
            waiting += one.values()
        elif type(one) in _CONTAINERS or isinstance(one, tuple):
            waiting += one
        elif isinstance(one, nn.Module | Namespace | SimpleNamespace) or _is_config(one):
            waiting.append(vars(one))


def _is_config(value: object) -> bool:
    is_named = any(kind.__name__.endswith("Config") for kind in type(value).__mro__)
    return is_named and hasattr(value, "__dict__")


def _locate_memory(tensor: Tensor) -> int:
    """The address of an ordinary tensor's storage, or 0 if it is sparse, a wrapper or empty."""
    is_plain = type(tensor) in (Tensor, nn.Parameter) and compat.HAS_STORAGE.load()(tensor)
    return tensor.untyped_storage().data_ptr() if is_plain else 0
