"""Makes a gateway that the tests of this folder share. Each test has sites of its own."""

import itertools
from collections.abc import Iterator

import pytest

from benchmarks.harness.coordinator import Coordinator, coordinating
from tests.support.controller.harness import harness
from tests.support.sites.http_proxy import short_pauses

__all__ = ["harness", "short_pauses"]  # fixtures

_NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def coordinator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Coordinator]:
    with coordinating(tmp_path_factory.mktemp("coordinator") / "run") as started:
        yield started


@pytest.fixture
def north(coordinator: Coordinator) -> str:
    """The name of a new site that the gateway accepts."""
    return _known(coordinator, "north")


@pytest.fixture
def south(coordinator: Coordinator) -> str:
    """The name of another new site that the gateway accepts."""
    return _known(coordinator, "south")


def _known(coordinator: Coordinator, name: str) -> str:
    site = f"{name}-{next(_NUMBERS)}"
    coordinator.know(site)
    return site
