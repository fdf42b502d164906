"""Fixtures for several folders: an API server with fedtrain's CRDs, a real cluster, a browser."""

import contextlib
import fcntl
import gc
import os
import pathlib
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import TYPE_CHECKING, Any

import hypothesis
import pytest

# Before the first import of the helpers, so that their failed asserts show the values too.
pytest.register_assert_rewrite("tests.support", "benchmarks.harness")

from devcluster import simulated_gpu  # noqa: E402
from tests.support.kubectl import ROOT, Kubectl, installed  # noqa: E402

if TYPE_CHECKING:
    from tests.support.browser import Reader

# Hypothesis gets no time limit for an example, because other programs may slow the machine down.
# This file imports Hypothesis, because a later import beside kopf's thread can fail in Python 3.11.
for profile, examples in (("fixed", 25), ("soak", 500)):  # pytest --hypothesis-profile=soak
    hypothesis.settings.register_profile(
        profile,
        deadline=None,
        max_examples=examples,
        # Only `make soak` draws new examples; all other runs repeat the same ones, so that no
        # test fails by chance.
        derandomize=profile == "fixed",
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
    )
hypothesis.settings.load_profile("fixed")


def pytest_ignore_collect(collection_path: pathlib.Path, config: pytest.Config) -> bool | None:
    """Skip files in which the option `-m` selects no test.

    On a slow machine, each pytest worker needs a minute to import all test files, with torch and
    MLflow.
    """
    if not collection_path.match("test_*.py"):
        return None
    chosen = config.option.markexpr
    wanted = re.findall(r"(?<!not )\b(thorough|processes|apiserver|cluster|gpu)\b", chosen)
    text = collection_path.read_text()
    whole = re.search(r"^pytestmark = \[?\s*pytest\.mark\.(\w+)", text, re.MULTILINE)
    if whole and f"not {whole[1]}" in chosen:
        return True
    return (bool(wanted) and not any(f"pytest.mark.{mark}" in text for mark in wanted)) or None


LONGEST = (
    "tests/e2e/test_sites.py",
    "tests/faults/test_crashes.py",
    "tests/faults/test_faults.py",
    "tests/participant/test_checkpointing.py",
    "tests/aggregation/test_hostile_updates.py",
    "tests/notebook/test_local.py",
    "tests/tracking/test_mlflow.py",
)
"""Test files that take minutes, the longest first. If a pytest worker began a slow file last, all
other workers would have to wait for it.
"""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    rank = {name: place for place, name in enumerate(LONGEST)}
    items.sort(key=lambda item: rank.get(item.nodeid.partition("::")[0], len(rank)))


def pytest_collection_finish() -> None:
    """Hide the imported libraries and the collected tests from the garbage collector.

    Each training with a `Trainer` collects garbage, and each round lists all objects, which takes
    seconds if they are millions.
    """
    gc.collect()
    gc.freeze()


def pytest_sessionfinish() -> None:
    gc.unfreeze()  # or Triton reports its objects as leaks at exit


def is_gpu_run(config: pytest.Config) -> bool:
    return bool(re.search(r"(?<!not )\bgpu\b", config.option.markexpr))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Without a GPU, skip a test marked `gpu`, or fail it if `-m` asks for such tests."""
    if item.get_closest_marker("gpu") is None:
        return
    import torch

    if not torch.cuda.is_available():
        stop = pytest.fail if is_gpu_run(item.config) else pytest.skip
        stop("torch sees no GPU; `make test-gpu` simulates two if the machine has none")


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if simulated_gpu.is_active():
        terminalreporter.write_line("GPUs: simulated, so these tests say nothing about a real card")
    elif is_gpu_run(config):
        import torch

        count = torch.cuda.device_count() if torch.cuda.is_available() else 0
        names = ", ".join(map(torch.cuda.get_device_name, range(count)))
        terminalreporter.write_line(f"GPUs: real ({names})" if names else "GPUs: none")


@pytest.fixture(scope="session")
def api_server() -> Iterator[pathlib.Path]:
    """Start an empty API server. Yields the admin's kubeconfig."""
    from devcluster import apiserver, binaries, shell

    # Older API servers have no PodGroups, and refuse to start with the flags for PodGroups.
    options = shell.run(binaries.built("kube-apiserver"), "--help")
    flags = apiserver.POD_GROUPS if "GenericWorkload" in options else ()
    with apiserver.api_server(*flags) as kubeconfig:
        yield kubeconfig


@pytest.fixture(scope="session")
def kubectl(api_server: pathlib.Path) -> Kubectl:
    """kubectl for an API server with fedtrain's CRDs and their admission policy."""
    return installed(api_server)


@pytest.fixture
async def transport(kubectl: Kubectl) -> AsyncIterator[Any]:
    """The operator's HTTP session with the tests' API server, as the admin."""
    from fedoperator.kube import api_session

    session = api_session.ApiSession(await api_session.load_config(kubectl.kubeconfig))
    yield session
    await session.close()


@pytest.fixture(scope="session")
def dev_cluster() -> Iterator[None]:
    """Keep a real cluster running during the tests: the cluster of KUBECONFIG, or devcluster's.

    If the tests started devcluster's cluster, the last test process to use the cluster stops it.
    """
    from devcluster import cluster, settings

    cache = settings.settings().cache
    cache.mkdir(parents=True, exist_ok=True)
    ours = cache / "cluster-of-tests"
    with (cache / "cluster-of-tests.lock").open("w") as users:
        fcntl.flock(users, fcntl.LOCK_SH)
        if not cluster.is_up():
            ours.touch()
        cluster.up()
        yield
        with contextlib.suppress(BlockingIOError):  # other test processes still use the cluster
            fcntl.flock(users, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if ours.exists():
                cluster.down()
                ours.unlink()


@pytest.fixture(scope="module")
def reader() -> Iterator["Reader"]:
    """A real browser for the tests of one module.

    The browser ends after the module's tests, because the browser's event loop disturbs tests that
    start an event loop.
    """
    from tests.support import browser

    with browser.chromium() as started:
        yield browser.Reader(started)


@pytest.fixture(scope="session")
def forkrun(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., list[str]]]:
    """A function that returns a command like torchrun's, whose ranks need not import torch.

    The function's arguments are the number of processes, the script, and the script's arguments.
    """
    program = str(ROOT / "tests/support/participant/forkrun.py")
    path = tmp_path_factory.mktemp("forkrun") / "socket"
    paths = f"{ROOT / 'trainer'}:{ROOT}"
    environment = {**os.environ, "PYTHONPATH": paths, "OMP_NUM_THREADS": "1"}
    server = subprocess.Popen([sys.executable, program, "serve", str(path)], env=environment)
    deadline = time.monotonic() + 120
    while not path.exists():
        assert server.poll() is None, "forkrun did not start"
        assert time.monotonic() < deadline, "torch was not imported in two minutes"
        time.sleep(0.05)
    python = [sys.executable, "-S", program, "run", str(path)]
    yield lambda processes, *words: [*python, str(processes), *map(str, words)]
    server.kill()
    server.wait()
