"""Makes folders with a small training, which tests run with `fedtrain run` in another process."""

import contextlib
import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.forking.programs import FORKED
from tests.support.local.federation import Federation, three


@pytest.fixture(scope="session")
def a_federation() -> type[Federation]:
    return Federation


@pytest.fixture
def federation(tmp_path: Path) -> Iterator[Federation]:
    made = Federation(tmp_path)
    yield made
    made.close()


@pytest.fixture(scope="session")
def undisturbed(tmp_path_factory: pytest.TempPathFactory) -> Federation:
    """A finished `fedtrain run` of three rounds; one participant evaluated the models, and no file
    was deleted.

    Tests may only read this run's files, because all workers of pytest-xdist share them. The first
    worker executes the run, while all other workers wait.
    """
    shared = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent
    folder = shared / "undisturbed"
    said = folder / "said"
    with (shared / "undisturbed.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not said.exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            with contextlib.closing(Federation(folder)) as made:
                result = made.like_undisturbed(keep={"last": 100, "updates": 100}).run(**FORKED)
            assert result.returncode == 0, result.stderr
            said.write_text(result.stdout)
    return Federation(folder)


@pytest.fixture
def copied(undisturbed: Federation, federation: Federation) -> Federation:
    """A copy of the run `undisturbed`, which the test may change."""
    shutil.copy(undisturbed.file, federation.file)
    shutil.copytree(undisturbed.out, federation.out)
    return federation


@pytest.fixture(name="three", scope="session")
def _three() -> Callable[..., dict[str, list[str]]]:
    return three
