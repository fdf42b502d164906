"""A gateway that starts quickly, for tests that don't pause, limit or measure its process."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.coordinator import Coordinator, coordinating
from tests.support.forking.programs import CHOICE_ENV


@contextlib.contextmanager
def fork_gateway(out: Path, **options: Any) -> Iterator[Coordinator]:
    """Like `coordinating`, but with `--fork` the gateway's first process is a fork."""
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(CHOICE_ENV, "yes")
            coordinator = stack.enter_context(coordinating(out, **options))
        yield coordinator
