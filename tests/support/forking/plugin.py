"""`pytest --fork` loads this plugin, which makes `client` the Python of the tests."""

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.forking import client, master
from tests.support.kubectl import ROOT

REAL_PYTHON = Path(sys.executable)
_PROGRAMS = {"fedtrain": "fedoperator.cli", "torchrun": "torch.distributed.run"}
_SOCKETS = pytest.StashKey[str]()

_PYTHON = """\
#!{python} -IS
import sys
sys.path.append({root!r})
from tests.support.forking import client
client.main({root!r}, {sockets!r}, {context!r})
"""


@contextlib.contextmanager
def run_master() -> Iterator[str]:
    """Yield the folder of the sockets, which only this user can open."""
    paths = os.pathsep.join(map(str, (ROOT / "operator", ROOT / "trainer", ROOT)))
    with tempfile.TemporaryDirectory(prefix="forks-") as sockets:
        with master.listen(Path(sockets, "master")) as listener:
            process = subprocess.Popen(
                [REAL_PYTHON, "-m", master.__name__, str(listener.fileno())],
                env=os.environ | {"PYTHONPATH": paths},
                stdin=subprocess.PIPE,
                pass_fds=[listener.fileno()],
                start_new_session=True,  # so that Ctrl-C reaches a fork only through its client
            )
        with process:
            yield sockets


@contextlib.contextmanager
def make_programs(sockets: str) -> Iterator[Path]:
    """Yield the `python` in a folder that has all programs of the virtual environment."""
    with tempfile.TemporaryDirectory(prefix="python-") as folder:
        python = Path(folder, "python")
        context = client.describe_context()
        text = _PYTHON.format(python=REAL_PYTHON, root=str(ROOT), sockets=sockets, context=context)
        texts = dict.fromkeys(("python", "python3"), text)
        for name, module in _PROGRAMS.items():
            texts[name] = f'#!/bin/sh\nexec "{python}" -P -m {module} "$@"\n'
        for name, text in texts.items():
            python.with_name(name).write_text(text)
            python.with_name(name).chmod(0o755)
        for program in REAL_PYTHON.parent.iterdir():
            if program.name not in texts:
                python.with_name(program.name).symlink_to(program)
        yield python


@contextlib.contextmanager
def make_python(config: pytest.Config) -> Iterator[Path]:
    """Yield a `python` that forks in every test. It uses the servers of `--fork`, if any."""
    with contextlib.ExitStack() as stack:
        sockets = config.stash.get(_SOCKETS, None) or stack.enter_context(run_master())
        yield stack.enter_context(make_programs(sockets))


def pytest_configure(config: pytest.Config) -> None:
    """All workers of pytest-xdist share the servers, but each has its own `python`."""
    stack = contextlib.ExitStack()
    config.add_cleanup(stack.close)
    shared = getattr(config, "workerinput", {}).get("fork_sockets")
    config.stash[_SOCKETS] = sockets = shared or stack.enter_context(run_master())
    if shared or not config.getoption("numprocesses"):
        python = stack.enter_context(make_programs(sockets))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(sys, "executable", str(python))
        patch.setenv("PATH", str(python.parent), prepend=os.pathsep)


def pytest_configure_node(node) -> None:
    node.workerinput["fork_sockets"] = node.config.stash[_SOCKETS]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    switch = Path(sys.executable).with_name(client.REAL_FILE)
    if item.get_closest_marker("real_python"):
        switch.touch()
    else:
        switch.unlink(missing_ok=True)
