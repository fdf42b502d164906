"""A forked child leaves its parent's garbage alone, whose destructors may wait for lost threads."""

import gc
import os
import weakref

import pytest

from fedtrain.common import fork


class Cycle:
    """Only the garbage collector can free this object."""

    def __init__(self):
        self.itself = self


@pytest.fixture
def garbage():
    """A weak reference to garbage that is too old for the next few collections."""
    cycle = Cycle()
    gc.collect()
    return weakref.ref(cycle)


def run(job):
    child = fork.Child(job)
    while child.read():
        pass
    assert child.wait() == os.EX_OK
    return bytes(child.output)


def test_a_child_collects_its_own_garbage_but_not_that_of_its_parent(garbage):
    def collect():
        own = weakref.ref(Cycle())
        gc.collect()
        return bytes([garbage() is None, own() is None, gc.isenabled()])

    assert list(run(collect)) == [False, True, True]
    assert gc.isenabled()
    gc.collect()
    assert garbage() is None


def test_a_disabled_collector_stays_disabled():
    gc.disable()
    try:
        assert list(run(lambda: bytes([gc.isenabled()]))) == [False]
        assert not gc.isenabled()
    finally:
        gc.enable()
