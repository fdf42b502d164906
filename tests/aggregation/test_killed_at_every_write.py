"""If the aggregator is killed at any write of a tensor, its next run publishes the same bytes as an
undisturbed run.
"""

import dataclasses
import functools
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain.contract import AggregateTask, global_folder
from tests.support.aggregation.federation import Federation
from tests.support.aggregation.hostile.processes import aggregated, running
from tests.support.aggregation.hostile.rounds import copied, published_by
from tests.support.tiers import crossed, for_release

pytestmark = [pytest.mark.processes, pytest.mark.release]

Document = Mapping[str, Any]
SETTINGS: Mapping[str, Document] = {
    "the mean": {"strategy": {"name": "FedAvg"}},
    "a server with state": {"strategy": {"name": "FedAdam"}},
    "two passes": {"strategy": {"name": "Krum"}, "precision": "Exact"},
    "an encoding": {"strategy": {"name": "DiLoCo"}, "codec": {"name": "Int8", "block": 64}},
    "two shards": {"strategy": {"name": "FedAdam"}, "shards": 2},
}
MODEL = {
    "a.weight": np.ones((40, 10), np.float32),
    "a.running_var": np.ones(10, np.float32),
    "b.weight": np.zeros(77, np.float32),
    "steps": np.array(3, np.int64),
}
PARTICIPANTS = 6


@dataclass(frozen=True, slots=True)
class Round:
    """A round that is ready for aggregation. writes: how often each process writes if no process is
    killed.
    """

    federation: Federation
    task: AggregateTask
    writes: tuple[int, ...]
    bytes: str

    def killed_and_run_again(self, name: str, kill: tuple[int, ...]) -> str:
        """Kill the aggregation's processes, run them again, and return the hash of the published
        files.
        """
        federation = copied(self.federation, self.federation.root.with_name(name))
        ended = aggregated(federation, self.task, kill)
        for one, number in zip(ended, kill, strict=True):
            assert one.code == (-9 if number else 0), one.output
        final = federation.root / self.task.output
        assert not final.exists() or federation.published_bytes() == self.bytes
        for one in aggregated(federation, self.task, (0,) * len(kill)):
            assert one.code == 0, one.output
        return federation.published_bytes()


@contextmanager
def a_round(said: Document) -> Iterator[Round]:
    with tempfile.TemporaryDirectory() as folder:
        federation = Federation(Path(folder) / "prepared", MODEL, {"a.running_var": "buffer"})
        rng = np.random.default_rng(5)
        for k in range(PARTICIPANTS):
            update = {
                name: (0.01 * rng.normal(size=array.shape)).astype(array.dtype)
                for name, array in MODEL.items()
            }
            published_by(federation, f"p{k}", update, k + 1, said.get("codec"))
        federation.with_update("refused", MODEL, base="another")
        task = federation.task(**said)
        whole = copied(federation, Path(folder) / "whole")
        ended = aggregated(whole, task, (0,) * task.shards)
        assert [one.code for one in ended] == [0] * task.shards, [one.output for one in ended]
        writes = tuple(one.writes for one in ended)
        assert sum(writes) >= len(MODEL)
        yield Round(federation, task, writes, whole.published_bytes())


@pytest.fixture(scope="module")
def prepared() -> Iterator[Callable[[str], Round]]:
    """A function: name in `SETTINGS` → the round with these settings, prepared only once."""
    with ExitStack() as opened:
        yield functools.cache(lambda name: opened.enter_context(a_round(SETTINGS[name])))


@pytest.mark.parametrize("setting", ["two passes", "an encoding"])
def test_a_run_after_a_kill_at_a_middle_tensor_publishes_the_same_bytes(
    prepared: Callable[[str], Round], setting: str
) -> None:
    one = prepared(setting)
    middle = (one.writes[0] + 1) // 2
    assert one.killed_and_run_again("killed", (middle,)) == one.bytes


@pytest.mark.parametrize("setting", SETTINGS)
def test_a_run_after_a_kill_at_any_tensor_publishes_the_same_bytes(
    prepared: Callable[[str], Round], setting: str
) -> None:
    one = prepared(setting)
    for shard, last in enumerate(one.writes):
        for write in range(1, last + 1):
            kill = tuple(write if other == shard else 1 for other in range(len(one.writes)))
            name = f"killed-{shard}-{write}"
            assert one.killed_and_run_again(name, kill) == one.bytes, (shard, write)


@pytest.mark.parametrize(
    "setting",
    [pytest.param(name, marks=() if name == "two shards" else for_release) for name in SETTINGS],
)
def test_a_later_aggregation_removes_the_leftovers_of_a_killed_one(
    prepared: Callable[[str], Round], setting: str
) -> None:
    a_round = prepared(setting)
    federation = copied(a_round.federation, a_round.federation.root.with_name("leftover"))
    shards = a_round.task.shards
    aggregated(federation, a_round.task, tuple(a_round.writes))
    left = [path.name for path in (federation.root / "global/1").iterdir()]
    assert left
    assert all(name.startswith(".tmp-1-") for name in left)
    task = dataclasses.replace(a_round.task, attempt=2, output=global_folder(1, 2))
    assert [one.code for one in aggregated(federation, task, (0,) * shards)] == [0] * shards
    assert [path.name for path in (federation.root / "global/1").iterdir()] == ["2"]


@pytest.mark.parametrize(("killed", "moment"), crossed([0, 1], ["first write", "last write"]))
def test_the_other_shard_waits_for_a_shard_that_is_killed_and_restarted(
    prepared: Callable[[str], Round], killed: int, moment: str
) -> None:
    two_shards = prepared("two shards")
    write = 1 if moment == "first write" else two_shards.writes[killed]
    root = two_shards.federation.root.with_name(f"joined-{killed}-{write}")
    federation = copied(two_shards.federation, root)
    with running(federation, two_shards.task, 1 - killed) as waiting:
        with running(federation, two_shards.task, killed, kill=write) as one:
            assert one.wait(60) == -9
        with running(federation, two_shards.task, killed) as again:
            assert again.wait(60) == 0, again.communicate()[0]
        assert waiting.wait(60) == 0, waiting.communicate()[0]
    assert federation.published_bytes() == two_shards.bytes
