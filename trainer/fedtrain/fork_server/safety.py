"""Notices if a server's imports have done something that a fork could not repeat or inherit."""

import contextlib
import os
import random
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

_USE_GLOBAL_GENERATOR = ("numpy", "scipy")


class Unsafe(Exception):
    """Why the server's tasks must start as new processes."""


@dataclass(frozen=True, slots=True)
class Imports:
    """The variables that the imports have asked for, and the unseeded generators that they have
    made, such as the one from which Datasets names its cache files."""

    variables: set[str]
    generators: list[random.Random]

    def reseed(self) -> None:
        """In a fork, draw again what the imports have drawn. `random` does that for its own."""
        for generator in self.generators:
            generator.seed()
        if numpy_random := sys.modules.get("numpy.random"):
            numpy_random.seed()
        if torch := sys.modules.get("torch"):
            torch.default_generator.seed()
        if multiprocessing := sys.modules.get("multiprocessing"):
            multiprocessing.current_process().authkey = os.urandom(32)


@contextlib.contextmanager
def watch_imports() -> Iterator[Imports]:
    """Watch the imports of the block. Raises Unsafe."""
    files = _count_files()
    words = _read_twister()
    with _note_variables() as variables, _note_generators() as generators, _keep_arrow_threadless():
        yield Imports(variables, generators)
    if _count_files() > files or _has_other_threads():
        raise Unsafe("the imports have opened a file or started a thread, as a GPU's driver does")
    if _read_twister() != words or _is_seeded():
        raise Unsafe("the imports have seeded a global generator")
    if owner := _find_generator():
        raise Unsafe(f"all forks would share a generator of {owner}")


@contextlib.contextmanager
def _note_variables() -> Iterator[set[str]]:
    names: set[str] = set()
    usual = type(os.environ)

    def read(environment: Any, name: str) -> str:
        names.add(name)
        return usual.__getitem__(environment, name)

    os.environ.__class__ = type(usual.__name__, (usual,), {"__getitem__": read})
    try:
        yield names
    finally:
        os.environ.__class__ = usual


@contextlib.contextmanager
def _note_generators() -> Iterator[list[random.Random]]:
    unseeded: list[random.Random] = []
    usual = random.Random.seed

    def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
        usual(generator, a, version)
        unseeded[:] = (one for one in unseeded if one is not generator)
        if a is None:
            unseeded.append(generator)

    random.Random.seed = seed  # type: ignore[method-assign, assignment]
    try:
        yield unseeded
    finally:
        random.Random.seed = usual  # type: ignore[method-assign]


@contextlib.contextmanager
def _keep_arrow_threadless() -> Iterator[None]:
    """pandas and Transformers import pyarrow, whose allocator would start a thread."""
    name = "JE_ARROW_MALLOC_CONF"
    if name in os.environ:
        yield
        return
    os.environ[name] = "background_thread:false"
    yield
    del os.environ[name]


def _count_files() -> int:
    return len(os.listdir("/proc/self/fd"))


def _has_other_threads() -> bool:
    """Whether a fork would lose a thread. OpenBLAS has some too, but stops them before a fork."""
    if (pid := os.fork()) == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    return len(os.listdir("/proc/self/task")) > 1


def _read_twister() -> tuple[int, ...]:
    """The words of Python's generator, which a seed changes, but not a library's few draws."""
    random.getrandbits(1)  # The first draw changes them too, and then every 624th.
    return tuple(random.getstate()[1][:-1])


def _is_seeded() -> bool:
    """Whether the global generator of NumPy or torch has a seed that somebody has chosen."""
    numpy_random, torch = sys.modules.get("numpy.random"), sys.modules.get("torch")
    if numpy_random is not None and numpy_random.get_bit_generator().seed_seq is None:
        return True
    return torch is not None and torch.initial_seed() < 2**32  # its own has 53 random bits


def _find_generator() -> str | None:
    """The name of a module that keeps a NumPy generator of its own."""
    if (numpy_random := sys.modules.get("numpy.random")) is None:
        return None
    kinds = {numpy_random.Generator, numpy_random.RandomState}
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in _USE_GLOBAL_GENERATOR or module is None:
            continue
        # A lazy module would import something for `vars`.
        values = object.__getattribute__(module, "__dict__").values()
        if not kinds.isdisjoint(map(type, values)):
            return name
    return None
