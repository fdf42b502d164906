"""The aggregator's processes (shards) divide the tensors, exchange reports, and never hang."""

import dataclasses
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedtrain.aggregation.shard_report import Claim, PassReport
from fedtrain.aggregation.sharding import file_peers
from fedtrain.aggregation.sharding.file_peers import FilePeers
from fedtrain.aggregation.sharding.partition import assign_tensors
from fedtrain.aggregation.sharding.peers import AlreadyPublished
from fedtrain.contract import AggregateTask, ModelRef
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files.layout import item_size
from fedtrain.files.publication import Publication
from fedtrain.files.schema import Schema, TensorSpec

Make = Callable[..., Any]
TRAINER = Path(__file__).parents[2] / "trainer"


def a_schema(*lengths: int) -> Schema:
    return Schema.from_specs(
        TensorSpec(name=f"t{number:04}", dtype="F32", shape=(length,))
        for number, length in enumerate(lengths)
    )


@given(st.lists(st.integers(0, 1000), max_size=40), st.integers(1, 12))
def test_every_tensor_has_one_owner_and_the_load_is_balanced(
    lengths: list[int], count: int
) -> None:
    schema = a_schema(*lengths)
    parts = [assign_tensors(schema, count, index) for index in range(count)]
    whole = [spec.name for part in parts for spec in part]
    assert sorted(whole) == [spec.name for spec in schema.tensors]
    assert all(list(part) == sorted(part, key=lambda spec: spec.name) for part in parts)
    loads = [sum(item_size("F32") * spec.shape[0] for spec in part) for part in parts]
    assert max(loads) - min(loads) <= 4 * max(lengths, default=0)
    assert [bool(part) for part in parts] == [index < len(lengths) for index in range(count)]


def test_the_division_of_tensors_is_always_the_same() -> None:
    schema = a_schema(5, 100, 7, 7, 60, 0)
    names = [[spec.name for spec in assign_tensors(schema, 3, index)] for index in range(3)]
    assert names == [["t0001"], ["t0004"], ["t0000", "t0002", "t0003", "t0005"]]


def a_task(shards: int = 2, **said: Any) -> AggregateTask:
    task = AggregateTask(
        training="digits",
        uid="u",
        round=1,
        attempt=1,
        model=ModelRef(path="global/0/1", digest="sha256:0"),
        output="global/1/1",
        candidates=(("a", 1),),
        minimum=1,
        shards=shards,
    )
    return dataclasses.replace(task, **said)


def a_report(index: int, complete: bool = True) -> PassReport:
    return PassReport(complete=complete, hashes={"model": {f"t{index}": "00"}})


def meeting(root: Path) -> Path:
    return root / "global/1/.tmp-1-shards"


def shared(shard: FilePeers, number: int = 1, report: PassReport | None = None) -> list[PassReport]:
    with shard:
        return shard.all_gather(number, report or a_report(shard.index))


def published(root: Path) -> None:
    with Publication(root / "global/1/1", "manifest.json") as publication:
        publication.commit("{}")


def test_all_shards_get_the_reports_of_all_in_order(tmp_path: Path) -> None:
    task = a_task(3)
    with ThreadPoolExecutor(3) as pool:
        both = [FilePeers(task, tmp_path, index) for index in range(3)]
        got = list(pool.map(shared, both))
    assert got == [[a_report(index) for index in range(3)]] * 3


@pytest.mark.parametrize("index", [-1, 2])
def test_a_shard_that_the_task_does_not_have_is_refused(tmp_path: Path, index: int) -> None:
    with pytest.raises(ContractError, match=f"there is no shard {index} of 2"):
        FilePeers(a_task(), tmp_path, index)


def test_a_shard_that_never_starts_is_an_error(tmp_path: Path) -> None:
    began = time.monotonic()
    with pytest.raises(TryAgain, match="shard 1 of 2 has not started within 0 s") as missing:
        shared(FilePeers(a_task(), tmp_path, 0, timeout=0.3))
    assert missing.value.reason == "ShardMissing"
    assert time.monotonic() - began >= 0.3


def test_a_mark_that_is_no_longer_touched_is_an_error(tmp_path: Path) -> None:
    # Start shard 1 and never end it, as if that shard's process had been killed.
    FilePeers(a_task(), tmp_path, 1).__enter__()
    with pytest.raises(TryAgain, match="shard 1 of 2 has sent no heartbeat") as missing:
        shared(FilePeers(a_task(), tmp_path, 0, timeout=0.3))
    assert missing.value.reason == "ShardMissing"


@pytest.mark.thorough
def test_a_shard_that_works_for_longer_than_the_patience_is_no_error(tmp_path: Path) -> None:
    def slowly(shard: FilePeers) -> list[PassReport]:
        with shard:
            shard.all_gather(0, PassReport())
            if shard.index == 1:
                time.sleep(2.5)
            return shard.all_gather(1, a_report(shard.index))

    with ThreadPoolExecutor(2) as pool:
        both = [FilePeers(a_task(), tmp_path, index, timeout=1.0) for index in range(2)]
        assert list(pool.map(slowly, both)) == [[a_report(0), a_report(1)]] * 2


def test_a_failed_shard_has_time_to_report_before_the_others_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_peers, "_LINGER", 0.5)

    def fails() -> None:
        with FilePeers(a_task(), tmp_path, 1) as shard:
            shard.all_gather(0, PassReport())
            time.sleep(0.2)
            failed.append(time.monotonic())
            raise MemoryError

    failed: list[float] = []

    with ThreadPoolExecutor(1) as pool, FilePeers(a_task(), tmp_path, 0) as shard:
        failing = pool.submit(fails)
        shard.all_gather(0, PassReport())
        with pytest.raises(TryAgain, match="shard 1 of 2 ended without its report of pass 1") as at:
            shard.all_gather(1, a_report(0))
        assert at.value.reason == "ShardFailed"
        assert time.monotonic() - failed[0] >= 0.5
        assert isinstance(failing.exception(), MemoryError)


def test_a_restarted_shard_continues_from_its_reports(tmp_path: Path) -> None:
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(shared, [FilePeers(a_task(), tmp_path, index) for index in range(2)]))
    again = shared(FilePeers(a_task(), tmp_path, 0))
    assert again == [a_report(0), a_report(1)]


def test_a_restarted_shard_with_another_result_fails(tmp_path: Path) -> None:
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(shared, [FilePeers(a_task(), tmp_path, index) for index in range(2)]))
    claim = Claim(candidate=0, samples=1, digest="sha256:1", size=1)
    for other in (a_report(7), dataclasses.replace(a_report(0), claims=(claim,))):
        with pytest.raises(TryAgain, match="different result") as differs:
            shared(FilePeers(a_task(), tmp_path, 0), report=other)
        assert differs.value.reason == "ShardDiffers"


def test_the_first_report_of_an_incomplete_pass_counts(tmp_path: Path) -> None:
    first = a_report(0, complete=False)
    with ThreadPoolExecutor(2) as pool:
        both = [FilePeers(a_task(), tmp_path, index) for index in range(2)]
        list(pool.map(lambda shard: shared(shard, report=first), both))
    assert shared(FilePeers(a_task(), tmp_path, 0), report=a_report(3)) == [first, first]


@pytest.mark.parametrize("damage", [b"", b"half", b"\xff\xfe", None])
def test_an_incomplete_report_is_ignored_and_replaced_by_its_shard(
    tmp_path: Path, damage: bytes | None
) -> None:
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(shared, [FilePeers(a_task(), tmp_path, index) for index in range(2)]))
    (report,) = meeting(tmp_path).glob("report-1-1-*")
    whole = report.read_bytes()
    report.write_bytes(whole[:-1] if damage is None else damage)
    with pytest.raises(TryAgain, match="has not started"):
        shared(FilePeers(a_task(), tmp_path, 0, timeout=0.3))
    assert shared(FilePeers(a_task(), tmp_path, 1)) == [a_report(0), a_report(1)]
    assert report.read_bytes() == whole


def test_reports_about_another_task_of_the_same_number_are_not_read(tmp_path: Path) -> None:
    other = a_task(candidates=(("b", 1),))
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(shared, [FilePeers(other, tmp_path, index) for index in range(2)]))
    with pytest.raises(TryAgain, match="has not started"):
        shared(FilePeers(a_task(), tmp_path, 0, timeout=0.3))


def test_waiting_ends_when_the_aggregation_has_been_published(tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(shared, FilePeers(a_task(), tmp_path, 1))
        while not list(meeting(tmp_path).glob("report-1-1-*")):
            time.sleep(0.01)
        published(tmp_path)
        assert isinstance(waiting.exception(timeout=30), AlreadyPublished)
    assert isinstance(pool_free(lambda: shared(FilePeers(a_task(), tmp_path, 1))), AlreadyPublished)


def pool_free(work: Callable[[], Any]) -> BaseException:
    with pytest.raises(AlreadyPublished) as raised:
        work()
    return raised.value


def test_a_shared_folder_removed_by_a_later_aggregation_is_an_error(tmp_path: Path) -> None:
    with FilePeers(a_task(), tmp_path, 0) as shard:
        meeting(tmp_path).rename(tmp_path / "gone")
        with pytest.raises(TryAgain, match="a later aggregation has begun") as dispersed:
            shard.all_gather(0, PassReport())
    assert dispersed.value.reason == "ShardsDispersed"


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_file_system_without_hard_links_works(
    is_damaged: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: Any, **__: Any) -> None:
        raise PermissionError(1, "no links here")

    monkeypatch.setattr(os, "link", refuse)
    if is_damaged:
        with FilePeers(a_task(), tmp_path, 0) as earlier:
            earlier._report_path(1, 0).write_text("half a rep")
    with ThreadPoolExecutor(2) as pool:
        both = [FilePeers(a_task(), tmp_path, index) for index in range(2)]
        assert list(pool.map(shared, both)) == [[a_report(0), a_report(1)]] * 2
    assert not list(meeting(tmp_path).glob(".report*"))


def test_a_waiting_shard_logs_the_missing_shards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(file_peers, "_LOG_INTERVAL", 0.1)
    with pytest.raises(TryAgain):
        shared(FilePeers(a_task(3), tmp_path, 0, timeout=0.6))
    assert "pass 1: waiting for shards 1, 2 for 0 s\n" in capsys.readouterr().out
