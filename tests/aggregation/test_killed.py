"""An aggregation that is killed at any point and run again publishes the same bytes."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.tiers import for_release, some

pytestmark = pytest.mark.processes

Make = Callable[..., Any]
CALLS = (
    "open",
    "preadv",
    "pwrite",
    "fsync",
    "mkdir",
    "rmdir",
    "unlink",
    "fork",
    "waitpid",
    "ftruncate",
)
COUNTED = f"""
import os, signal
from fedtrain.files import publication

me, calls = os.getpid(), 0

def counted(function):
    def call(*args, **named):
        global calls
        calls += os.getpid() == me
        if calls == AT and os.getpid() == me:
            os.kill(me, signal.SIGNAL)
        return function(*args, **named)
    return call

for name in {CALLS}:
    setattr(os, name, counted(getattr(os, name)))
publication.rename_without_replacing = counted(publication.rename_without_replacing)
publication._write_durably = counted(publication._write_durably)
"""


def signalled(federation: Any, at: int, signal: str = "SIGKILL", **said: Any) -> Any:
    code = COUNTED.replace("AT", str(at)).replace("signal.SIGNAL", f"signal.{signal}")
    after = "print('calls:', calls)"
    return federation.run_with(code, after, threads=1, **said)


@pytest.fixture(scope="module")
def prepared(a_federation: Make, a_delta: Make) -> tuple[Any, int, str]:
    """(a round, the number of calls at which a test can kill its aggregation, the hash of the files
    that it publishes).
    """
    federation = a_federation()
    for k, name in enumerate("abc"):
        federation.with_update(name, a_delta(k), samples=k + 1)
    federation.with_update("d", a_delta(4), base="another")
    leftover = federation.root / "global/0/.tmp-0-dead"
    leftover.mkdir()
    (leftover / "model.safetensors").write_text("half")
    copy = moved(federation, "reference")
    ended = signalled(copy, 0)
    assert ended.code == 0, ended.output
    assert not (copy.root / "global/0/.tmp-0-dead").exists()
    calls = int(re.findall(r"calls: (\d+)", ended.output)[0])
    return federation, calls, copy.published_bytes()


def moved(federation: Any, name: str) -> Any:
    """A copy of the federation in another exchange folder."""
    import copy

    other = copy.copy(federation)
    other.root = federation.root.with_name(f"{federation.root.name}-{name}")
    shutil.copytree(federation.root, other.root)
    return other


@pytest.mark.parametrize("point", some(range(24), of=8))
def test_a_run_after_a_kill_at_any_point_publishes_the_same_bytes(
    prepared: tuple[Any, int, str], point: int
) -> None:
    federation, calls, reference = prepared
    at = 1 + (calls - 1) * point // 23
    copy = moved(federation, f"killed-{point}")
    killed = signalled(copy, at)
    assert killed.code == -9, killed.output
    folder = copy.root / "global/1/1"
    if folder.exists():
        assert copy.published_bytes() == reference
    again = copy.run()
    assert again.code == 0, again.output
    assert copy.published_bytes() == reference
    assert again.message.result["verdicts"] == "...a"


@pytest.mark.real_python
@pytest.mark.parametrize("point", some(range(1, 6), of=2))
def test_sigterm_ends_it_promptly_and_leaves_nothing_behind(
    prepared: tuple[Any, int, str], point: int
) -> None:
    federation, calls, _ = prepared
    copy = moved(federation, f"terminated-{point}")
    ended = signalled(copy, calls * point // 8, "SIGTERM")
    assert ended.code == 75
    assert ended.message.reason == "Terminated"
    assert list((copy.root / "global").glob("1/*")) == []


@pytest.mark.release
def test_leftovers_of_a_dead_aggregation_are_removed_by_the_next_number(
    prepared: tuple[Any, int, str],
) -> None:
    federation, calls, _ = prepared
    copy, at = moved(federation, "leftover"), calls
    while not list((copy.root / "global").glob("1/.tmp-1-*")):
        at -= 8
        copy = moved(federation, f"leftover-{at}")
        assert signalled(copy, at).code == -9
    folder = copy.root / "global/1"
    shutil.rmtree(folder / "1", ignore_errors=True)
    mine = folder / ".tmp-3-of-a-later-number"
    mine.mkdir()
    assert copy.run(output="global/1/2").code == 0
    assert sorted(entry.name for entry in folder.iterdir()) == [mine.name, "2"]


@pytest.mark.parametrize("step", [6, pytest.param(1, marks=for_release)])
def test_a_kill_never_leaves_an_incomplete_published_folder(
    prepared: tuple[Any, int, str], step: int
) -> None:
    federation, calls, _ = prepared
    seen: list[bool] = []
    at = calls
    while seen.count(False) * step < 6:  # go back to a few calls before the rename
        at -= step
        copy = moved(federation, f"whole-{step}-{at}")
        assert signalled(copy, at).code == -9
        seen.append((copy.root / "global/1/1").exists())
        for folder in (copy.root / "global").glob("1/[0-9]*"):
            assert sorted(path.name for path in Path(folder).iterdir()) == [
                "manifest.json",
                "model.safetensors",
                "schema.json",
            ]
    assert set(seen) == {False, True}, "kills on both sides of the rename"
