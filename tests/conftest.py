"""Fixtures for several folders: an API server with fedtrain's CRDs, a real cluster, a browser."""

import contextlib
import fcntl
import json
import pathlib
import re
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import hypothesis
import pytest

if TYPE_CHECKING:
    from tests.browser import Reader

# Hypothesis gets no time limit for an example, because other programs may slow the machine down.
# This file imports Hypothesis, because a later import beside kopf's thread can fail in Python 3.11.
for profile, examples in (("day", 25), ("night", 500)):  # pytest --hypothesis-profile=night
    hypothesis.settings.register_profile(
        profile,
        deadline=None,
        max_examples=examples,
        # Only the nightly run draws new examples; all other runs repeat the same ones, so that no
        # test fails by chance.
        derandomize=profile == "day",
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
    )
hypothesis.settings.load_profile("day")

ROOT = pathlib.Path(__file__).parent.parent


def pytest_ignore_collect(collection_path: pathlib.Path, config: pytest.Config) -> bool | None:
    """Skip files in which the option `-m` selects no test.

    On a slow machine, each pytest worker needs a minute to import all test files, with torch and
    MLflow.
    """
    if not collection_path.match("test_*.py"):
        return None
    chosen = config.option.markexpr
    wanted = re.findall(r"(?<!not )\b(thorough|processes|apiserver|cluster)\b", chosen)
    text = collection_path.read_text()
    whole = re.search(r"^pytestmark = \[?\s*pytest\.mark\.(\w+)", text, re.MULTILINE)
    if whole and f"not {whole[1]}" in chosen:
        return True
    return (bool(wanted) and not any(f"pytest.mark.{mark}" in text for mark in wanted)) or None


LONGEST = (
    "tests/faults/test_crashes.py",
    "tests/faults/test_faults.py",
    "tests/trainer/test_midround.py",
    "tests/aggregation/test_hostile.py",
    "tests/notebook/test_local.py",
    "tests/tracking/test_mlflow.py",
)
"""Test files that take minutes, the longest first. If a pytest worker began a slow file last, all
other workers would have to wait for it.
"""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    rank = {name: place for place, name in enumerate(LONGEST)}
    items.sort(key=lambda item: rank.get(item.nodeid.partition("::")[0], len(rank)))


@dataclass(frozen=True, slots=True)
class Kubectl:
    """Runs kubectl as a user does. `kubectl("get", "pods")` returns (exit code, output with
    errors).
    """

    program: pathlib.Path
    kubeconfig: pathlib.Path

    def __call__(self, *words: str, document: Any = None) -> tuple[int, str]:
        result = subprocess.run(
            [self.program, f"--kubeconfig={self.kubeconfig}", *words],
            input="" if document is None else json.dumps(document),
            capture_output=True,
            text=True,
            timeout=60,
        )
        # If a value is too large to show, older API servers write its type into the error message;
        # newer API servers omit the type.
        said = (result.stdout + result.stderr).replace('value: "object": ', "value: ")
        return result.returncode, said

    def read(self, *words: str) -> Any:
        """The JSON that `kubectl get -o json` prints; the command must succeed."""
        code, answer = self("get", "-o", "json", *words)
        assert code == 0, answer
        return json.loads(answer)


@pytest.fixture(scope="session")
def api_server() -> Iterator[pathlib.Path]:
    """Start an empty API server. Yields the admin's kubeconfig."""
    from devcluster import apiserver, binaries, shell

    # Older API servers have no PodGroups, and refuse to start with the flags for PodGroups.
    options = shell.run(binaries.built("kube-apiserver"), "--help")
    flags = apiserver.POD_GROUPS if "GenericWorkload" in options else ()
    with apiserver.api_server(*flags) as kubeconfig:
        yield kubeconfig


def installed(kubeconfig: pathlib.Path) -> Kubectl:
    """Install fedtrain's CRDs and admission policy, and wait until the API server uses them."""
    from devcluster import binaries

    kubectl = Kubectl(binaries.built("kubectl"), kubeconfig)
    crds = ROOT / "manifests" / "crds"
    code, answer = kubectl("apply", "--server-side", "--validate=strict", "-f", str(crds))
    assert code == 0, answer
    for _ in range(20):
        wait = ("wait", "--for=condition=Established", "--timeout=30s", "-f", str(crds))
        code, answer = kubectl(*wait)
        if code == 0:
            code, answer = kubectl("get", "fedt,fedr,feds", "--all-namespaces")
        if code == 0 or "timed out" in answer:
            break
        # `kubectl wait` and `kubectl get` fail at once if a CRD has no status yet, or if its
        # storage is not ready.
        time.sleep(0.5)
    assert code == 0, answer
    policy = ROOT / "manifests" / "policy.yaml"
    code, answer = kubectl("apply", "--server-side", "--validate=strict", "-f", str(policy))
    assert code == 0, answer
    return kubectl


@contextlib.contextmanager
def serving() -> Iterator[Kubectl]:
    """Yield kubectl for a new API server with fedtrain's CRDs, for programs outside pytest."""
    from devcluster import apiserver

    with apiserver.api_server() as kubeconfig:
        yield installed(kubeconfig)


@pytest.fixture(scope="session")
def kubectl(api_server: pathlib.Path) -> Kubectl:
    """kubectl for an API server with fedtrain's CRDs and their admission policy."""
    return installed(api_server)


@pytest.fixture
async def transport(kubectl: Kubectl) -> AsyncIterator[Any]:
    """The operator's HTTP session with the tests' API server, as the admin."""
    from fedoperator.cluster import api

    session = api.Api(await api.configuration(kubectl.kubeconfig))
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
    from tests import browser

    with browser.chromium() as started:
        yield browser.Reader(started)
