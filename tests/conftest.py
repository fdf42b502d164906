"""Fixtures for several folders: an API server with fedtrain's CRDs, a real cluster, a browser."""

import contextlib
import fcntl
import gc
import os
import pathlib
import re
import shutil
import signal
import sys
import tempfile
import uuid
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any

import hypothesis
import pytest

# Before the first import of the helpers, so that their failed asserts show the values too.
pytest.register_assert_rewrite("tests.support", "benchmarks.harness")

from devcluster import ports, simulated_gpu  # noqa: E402
from fedtrain.common.short_process import forbid_hub_kernels  # noqa: E402
from tests.support import hangs, order, selection, skips  # noqa: E402
from tests.support.kubectl import Kubectl, installed  # noqa: E402

if TYPE_CHECKING:
    from tests.support.browser import Reader

forbid_hub_kernels()  # as in the programs whose parts the tests call

# Hypothesis gets no time limit for an example, because other programs may slow the machine down.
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


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--strict-skips", action="store_true", help="fail on an unexpected skip")
    parser.addoption("--fork", action="store_true", help="on Linux, fork fedtrain's programs")
    parser.addoption("--slowest-files", metavar="N", type=int, help="list the N slowest files")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(hangs)
    if config.getoption("--strict-skips"):
        config.pluginmanager.register(skips)
    if count := config.getoption("--slowest-files"):
        config.pluginmanager.register(order.SlowestFiles(count))
    undo_ignored_signals()
    home = tempfile.TemporaryDirectory(prefix="fedtrain-home-")  # for fixtures of a whole module
    config.add_cleanup(home.cleanup)
    os.environ["FEDTRAIN_HOME"] = home.name
    # As under make. A recipe would otherwise take all cores, and its digest depend on the machine.
    os.environ.setdefault("OMP_NUM_THREADS", "1")
    if config.getoption("--fork") and can_fork():
        config.pluginmanager.import_plugin("tests.support.forking.plugin")


def can_fork() -> bool:
    return pathlib.Path("/proc/self").exists()


def undo_ignored_signals() -> None:
    """Let tests interrupt themselves and their children, however pytest was started.

    A script's background job ignores SIGINT and SIGQUIT, `nohup` ignores SIGHUP, and children
    inherit that. They do not inherit a handler, so one that does nothing still protects pytest.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGQUIT, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def pytest_ignore_collect(collection_path: pathlib.Path, config: pytest.Config) -> bool | None:
    """Skip files in which the option `-m` selects no test."""
    if not collection_path.match("test_*.py"):
        return None
    return selection.is_left_out(collection_path, config.option.markexpr) or None


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, Any, Any]:
    """Add the mark `system` for its fixtures, and refuse a test that its tier would not run."""
    made = yield
    cases = made if isinstance(made, list) else []
    promises = [case for case in cases if case.get_closest_marker("promise")]
    if promises and all(case.get_closest_marker("release") for case in promises):
        raise pytest.Collector.CollectError(
            f"{promises[0].originalname} tests a promise, so `.ci/run` must run one of its cases; "
            "remove the mark `release` from one"
        )
    for item in cases:
        if selection.SYSTEM_FIXTURES.intersection(getattr(item, "fixturenames", ())):
            item.add_marker("system")
        for mark in selection.find_hidden_marks(item.path, [m.name for m in item.iter_markers()]):
            raise pytest.Collector.CollectError(
                f"`-m {mark}` would miss {item.name}; write pytest.mark.{mark} in its own file"
            )
    return made


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    order.sort_slowest_first(items)


def pytest_collection() -> None:
    gc.disable()  # it would search the libraries' new objects again and again


def pytest_collection_finish() -> None:
    """Hide the imported libraries and the collected tests from the garbage collector.

    Each training with a `Trainer` collects garbage, and each round lists all objects, which takes
    seconds if they are millions.
    """
    gc.collect()
    gc.freeze()
    gc.enable()


def pytest_sessionfinish() -> None:
    gc.unfreeze()  # or Triton reports its objects as leaks at exit


def is_gpu_run(config: pytest.Config) -> bool:
    return bool(re.search(r"(?<!not )\bgpu\b", config.option.markexpr))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test that needs Linux or a GPU if there is none, but fail if `-m` asks for GPUs."""
    if item.get_closest_marker("linux") and not pathlib.Path("/proc/self").exists():
        pytest.skip("needs Linux")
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
    ours = cache / f"cluster-of-tests-{settings.settings().number}"
    with ours.with_suffix(".lock").open("w") as users:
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


@pytest.fixture(scope="session")
def promtool() -> str:
    program = shutil.which("promtool")
    assert program, "promtool is missing; `make tools` installs it"
    return program


@pytest.fixture(scope="module")
def reader() -> Iterator[Reader]:
    """A real browser for the tests of one module.

    The browser ends after the module's tests, because the browser's event loop disturbs tests that
    start an event loop.
    """
    from tests.support import browser

    with browser.chromium() as started:
        yield browser.Reader(started)


@pytest.fixture(scope="session")
def forkrun(pytestconfig: pytest.Config) -> Iterator[Callable[..., list[str]]]:
    """A function that returns a command for torchrun, whose agent and ranks are forked on Linux,
    with or without `--fork`.

    The function's arguments are the number of processes, the script, and the script's arguments.
    With 0 processes, the script runs without torchrun.
    """
    with contextlib.ExitStack() as stack:
        python = sys.executable
        if can_fork():
            from tests.support.forking import plugin

            python = str(stack.enter_context(plugin.make_python(pytestconfig)))

        def build_command(processes: int, *words: object) -> list[str]:
            torchrun = _build_torchrun(processes) if processes else []
            return [python, *torchrun, *map(str, words)]

        yield build_command


def _build_torchrun(processes: int) -> list[str]:
    """Python's arguments. The rendezvous is static, because a dynamic one takes a second longer."""
    (port,) = ports.free_ports(1)
    rendezvous = ["--rdzv-backend=static", f"--rdzv-endpoint=localhost:{port}"]
    options = [f"--nproc-per-node={processes}", "--monitor-interval=0.02", *rendezvous]
    return ["-m", "torch.distributed.run", *options]


@pytest.fixture(autouse=True)
def account_home() -> Iterator[pathlib.Path]:
    """Each test is another account, so that its agents know nothing of the folders of others."""
    home = pathlib.Path(os.environ["FEDTRAIN_HOME"], uuid.uuid4().hex)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FEDTRAIN_HOME", str(home))
        yield home
