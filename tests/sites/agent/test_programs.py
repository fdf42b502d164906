"""A process that checks models may serve several of them, but never survives a failure."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.sites.agent.models import programs
from fedoperator.sites.agent.transport.client import GatewayClient

pytestmark = [pytest.mark.processes, pytest.mark.linux]

Call = Callable[..., tuple[int, int]]


@pytest.fixture
def call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Call]:
    """Calls a program that returns the given code, and returns that code and the program's pid."""
    module = tmp_path.name
    text = "import os\ndef main(words):\n    print(os.getpid(), end='')\n    return int(words[0])\n"
    (tmp_path / f"{module}.py").write_text(text)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    client = GatewayClient("http://127.0.0.1:1", "north", "0" * 64, None)

    def run(code: int, *, keep: bool) -> tuple[int, int]:
        with programs.preload_module(client, module, keep=keep) as program:
            found, line = program([str(code)])
        return found, int(line)

    yield run
    client.stop()


def is_running(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def test_a_kept_process_serves_until_a_call_fails(call: Call, monkeypatch) -> None:
    monkeypatch.setattr(programs, "KEEP_SECONDS", 600)
    _, pid = call(0, keep=True)
    assert [call(0, keep=True), call(1, keep=True)] == [(0, pid), (1, pid)]
    assert not is_running(pid)
    assert call(3, keep=True)[0] == 3


def test_a_process_ends_with_its_block_or_once_it_is_idle(call: Call, monkeypatch) -> None:
    assert not is_running(call(0, keep=False)[1])
    monkeypatch.setattr(programs, "KEEP_SECONDS", 0.01)
    _, pid = call(0, keep=True)
    until(lambda: not is_running(pid))
