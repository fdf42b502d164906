"""A sharded aggregation gives the same model and verdicts as a single process, and never hangs."""

import dataclasses
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import safetensors

from fedtrain.contract import Message, ModelRef, Receipt, encode_task
from fedtrain.files.modelfiles import open_model
from fedtrain.files.publication import Publication
from tests.support.aggregation.hostile.rounds import copied
from tests.support.tiers import for_release, some

Make = Callable[..., Any]
TRAINER = Path(__file__).parents[2] / "trainer"


@dataclasses.dataclass
class Shard:
    """A process of a sharded aggregation, running or ended."""

    process: subprocess.Popen[str]
    message: Path

    def end(self, timeout: float = 120) -> tuple[int, Message | None, str]:
        output, _ = self.process.communicate(timeout=timeout)
        text = self.message.read_text() if self.message.exists() else ""
        return self.process.returncode, Message.decode(text) if text else None, output


def start(federation: Any, index: int, before: str = "", **said: Any) -> Shard:
    """Start the process of shard `index`, which runs the Python statements in `before` and then the
    aggregation.
    """
    task = federation.task(**said)
    message = Path(tempfile.mkdtemp(dir=federation.root.parent)) / "message"
    code = f"{before}\nfrom fedtrain.aggregation.entrypoint import main\nraise SystemExit(main())"
    environment = {
        **os.environ,
        "PYTHONPATH": str(TRAINER),
        "FEDTRAIN_ROOT": str(federation.root),
        "FEDTRAIN_TERMINATION_LOG": str(message),
        "FEDTRAIN_THREADS": "2",
        "FEDTRAIN_TASK": encode_task(task),
        "JOB_COMPLETION_INDEX": str(index),
    }
    process = subprocess.Popen(
        [sys.executable, "-c", code],
        env=environment,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    return Shard(process, message)


def in_shards(federation: Any, shards: int, n: int, **said: Any) -> Message:
    """Run aggregation `n` in `shards` processes, and return the first process's termination
    message.
    """
    said = {"output": f"global/1/{n}", "shards": shards, **said}
    running = [start(federation, index, **said) for index in range(shards)]
    ended = [shard.end() for shard in running]
    for index, (code, message, output) in enumerate(ended):
        assert code == 0, output
        assert message is not None
        if index > 0:
            assert message == Message()
    folder = federation.root / said["output"]
    assert not list(folder.parent.glob(".tmp-*")), "no leftovers"
    first = ended[0][1]
    assert first is not None
    return first


def tensors_of(folder: Path) -> dict[str, bytes]:
    with open_model(folder) as model:
        return {name: model.read(name).tobytes() for name in model.tensors}


@pytest.fixture(scope="module")
def a_round(a_federation: Make, a_delta: Make) -> Callable[..., Any]:
    """A function that makes a round with seven honest participants and an eighth, whose NaN only
    one shard reads.
    """

    def make(hostile: bool = True) -> Any:
        federation = a_federation(algorithm="blake3", **{"bn.running_var": "buffer"})
        for k, name in enumerate("abcdefg"):
            federation.with_update(name, a_delta(k), samples=k + 1)
        if hostile:
            update = a_delta(99)
            update["fc.bias"][3] = np.nan
            federation.with_update("mallory", update, samples=1000)
        return federation

    return make


@pytest.fixture(scope="module")
def with_adam(a_round: Make) -> Any:
    """A round without hostile participants, aggregated with FedAdam: by one process as
    `global/1/1`, and by three shards as `global/1/2`.
    """
    federation = a_round(hostile=False)
    federation.aggregate(strategy={"name": "FedAdam"})
    in_shards(federation, 3, 2, strategy={"name": "FedAdam"})
    return federation


@pytest.mark.processes
@pytest.mark.parametrize(
    ("strategy", "shards"),
    [
        pytest.param("FedAvg", 2, marks=for_release),
        pytest.param("FedAvg", 3, marks=for_release),
        pytest.param("FedAvg", 7, marks=for_release),
        pytest.param("FedAdam", 2, marks=for_release),
        pytest.param("FedAdam", 7, marks=for_release),
        pytest.param("Median", 3, marks=for_release),
        pytest.param("Krum", 2, marks=for_release),
        ("Krum", 3),
        ("CenteredClipping", 2),
    ],
)
def test_any_number_of_shards_gives_the_model_of_one_process(
    a_round: Make, strategy: str, shards: int
) -> None:
    federation = a_round()
    said = {"strategy": {"name": strategy, **({"byzantine": 1} if strategy == "Krum" else {})}}
    alone = federation.aggregate(**said)
    assert federation.verdict_on("mallory", alone) == "NotFinite"
    together = in_shards(federation, shards, 2, **said)
    for key in ("digest", "verdicts", "reasons", "details", "bytes"):
        assert together.result[key] == alone.result[key]
    ours, theirs = federation.manifest(2), federation.manifest(1)
    assert ours.accepted == theirs.accepted
    assert ours.rejected == theirs.rejected
    one, other = (tensors_of(federation.root / f"global/1/{n}") for n in (1, 2))
    assert one == other


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize("said", [{"norm_bound": 0.05}, {"precision": "Exact"}])
def test_measured_weightings_are_the_same_in_shards(a_round: Make, said: dict[str, Any]) -> None:
    federation = a_round()
    alone = federation.aggregate(**said)
    assert in_shards(federation, 2, 2, **said).result["digest"] == alone.result["digest"]


@for_release
@pytest.mark.processes
def test_the_safetensors_library_can_read_the_files_by_their_index(with_adam: Any) -> None:
    folder = with_adam.root / "global/1/2"
    stems = ("model", "server")
    for stem in stems:
        index = json.loads((folder / f"{stem}.safetensors.index.json").read_text())
        files = sorted(set(index["weight_map"].values()))
        assert files == [f"{stem}-0000{number}-of-00003.safetensors" for number in (1, 2, 3)]
        read: dict[str, np.ndarray[Any, Any]] = {}
        for file in files:
            with safetensors.safe_open(folder / file, "numpy") as shard:
                assert shard.metadata() == {"format": "pt"}
                read |= {name: shard.get_tensor(name) for name in shard.keys()}  # noqa: SIM118
        assert {name: index["weight_map"][name] for name in read} == index["weight_map"]
        assert index["metadata"]["total_size"] == sum(array.nbytes for array in read.values())
        alone = with_adam.root / f"global/1/1/{stem}.safetensors"
        with safetensors.safe_open(alone, "numpy") as whole:
            assert set(whole.keys()) == set(read)
            assert all(np.array_equal(whole.get_tensor(name), read[name]) for name in read)
    assert sorted(path.name for path in folder.iterdir()) == sorted(
        [
            *(
                f"{stem}-0000{number}-of-00003.safetensors"
                for stem in stems
                for number in (1, 2, 3)
            ),
            *(f"{stem}.safetensors.index.json" for stem in stems),
            "manifest.json",
            "schema.json",
        ]
    )


@pytest.mark.processes
def test_a_sharded_model_and_its_state_are_the_base_of_the_next_round(
    with_adam: Any,
) -> None:
    federation = copied(with_adam, with_adam.root.with_name("second-round"))
    digest, adam = federation.manifest(2).digest, {"name": "FedAdam"}
    said = {"round": 2, "model": ModelRef(path="global/1/2", digest=digest), "strategy": adam}
    for number, name in enumerate("abcdefg"):
        first = federation.folder_of(name)
        with Publication(federation.folder_of(name, round_number=2)) as publication:
            # Publish the deltas of round 1 again as updates of round 2.
            update = (first / "update.safetensors").read_bytes()
            (publication.path / "update.safetensors").write_bytes(update)
            receipt = Receipt.from_json((first / "receipt.json").read_text())
            renewed = dataclasses.replace(receipt, round=2, base=digest, samples=number + 1)
            publication.commit(renewed.to_json())
    alone = federation.aggregate(output="global/2/1", **said)
    together = in_shards(federation, 2, 2, output="global/2/2", **said)
    assert together.result["digest"] == alone.result["digest"]
    assert alone.result["digest"] != digest


@pytest.mark.processes
def test_every_shard_reports_too_few_accepted_updates(a_round: Make) -> None:
    federation = a_round()
    said = {"shards": 2, "minimum": 8}
    running = [start(federation, index, **said) for index in range(2)]
    for code, message, output in [shard.end() for shard in running]:
        assert code == 66, output
        assert message is not None
        assert message.reason == "TooFewAccepted"
        assert federation.verdict_on("mallory", message) == "NotFinite"


KILLED = """
import os, signal
from fedtrain.files import publication
me, calls = os.getpid(), 0

def counted(function):
    def call(*args, **named):
        global calls
        calls += os.getpid() == me
        if calls == AT and os.getpid() == me:
            os.kill(me, signal.SIGKILL)
        return function(*args, **named)
    return call

for name in NAMES:
    place = publication if name == "rename_without_replacing" else os
    setattr(place, name, counted(getattr(place, name)))
"""
"""Python code that kills a shard's process, but not its child processes, at call number AT of the
functions NAMES.
"""

SHORT = """
from fedtrain.aggregation.sharding import file_peers
file_peers.FilePeers.__init__.__kwdefaults__["timeout"] = 2.0
"""
ANY = ("open", "preadv", "pwrite", "fsync", "mkdir", "replace", "link")
POINTS = [
    (1, 2, ANY),
    (2, 15, ANY),
    (0, 30, ANY),
    (1, 45, ANY),
    (2, 60, ANY),
    (1, 1, ("link",)),  # The shard is killed before its first report.
    (2, 3, ("link",)),  # The shard is killed before it reports that its files are complete.
    (1, 1, ("replace",)),  # The shard is killed before it renames its files.
    (0, 2, ("rename",)),  # The shard is killed while it moves all files into the publication.
    (0, 1, ("rename_without_replacing",)),  # The shard is killed before the publication.
]
"""Kills in an aggregation with three shards: (index of the killed shard, number of the fatal call,
names of the counted functions).
"""


def with_a_kill(federation: Any, victim: int, at: int, names: tuple[str, ...], n: int) -> None:
    """Run aggregation `n` with three shards, and kill one; all shards must end soon."""
    code = KILLED.replace("AT", str(at)).replace("NAMES", str(names))
    running = [
        start(federation, index, SHORT + code * (index == victim), shards=3, output=f"global/1/{n}")
        for index in range(3)
    ]
    ended = [shard.end(timeout=60) for shard in running]
    assert ended[victim][0] == -signal.SIGKILL, ended
    assert {code for code, _, _ in ended} <= {0, 75, -signal.SIGKILL}, ended
    assert not (federation.root / f"global/1/{n}").exists()


@for_release
@pytest.mark.processes
@pytest.mark.parametrize(
    "point",
    # By day, this test kills shard 0 just before it publishes the model; the next test kills a
    # shard earlier.
    [*(pytest.param(point, marks=for_release) for point in POINTS[:-1]), POINTS[-1]],
    ids=str,
)
def test_after_a_killed_shard_the_next_attempt_gives_the_same_model(
    a_round: Make, point: tuple[int, int, tuple[str, ...]]
) -> None:
    federation = a_round()
    with_a_kill(federation, *point, 1)
    again = in_shards(federation, 3, 2)
    alone = federation.aggregate(output="global/1/3")
    for key in ("digest", "verdicts", "reasons"):
        assert again.result[key] == alone.result[key]


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize("point", some([POINTS[3], POINTS[7], POINTS[8]], of=3))
def test_the_same_attempt_run_again_after_a_kill_gives_the_same_model(
    a_round: Make, point: tuple[int, int, tuple[str, ...]]
) -> None:
    federation = a_round()
    with_a_kill(federation, *point, 1)
    again = in_shards(federation, 3, 1)
    assert again.result["digest"] == federation.aggregate(output="global/1/2").result["digest"]
    assert federation.verdict_on("mallory", again) == "NotFinite"


OVERTAKEN = """
import os, time
from pathlib import Path

def wait(done):
    until = time.monotonic() + 60
    while not done():
        if time.monotonic() > until:
            raise TimeoutError("nothing was published")
        time.sleep(0.01)

real = os.replace

def replace(source, target):
    (Path(target).parent / "waiting").touch()
    if "WHEN" == "before":
        wait(lambda: not Path(target).parent.exists())
    real(source, target)
    wait(lambda: not Path(target).exists())

os.replace = replace
"""
"""Python code that lets a shard rename its files just before or after shard 0 publishes files of
this shard's earlier run.
"""


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize("when", ["before", pytest.param("after", marks=for_release)])
def test_a_shard_succeeds_if_its_earlier_part_is_published_meanwhile(
    a_round: Make, when: str
) -> None:
    federation = a_round()
    with_a_kill(federation, 0, 2, ("rename",), 1)
    said = {"shards": 3, "output": "global/1/1"}
    slow = start(federation, 2, OVERTAKEN.replace("WHEN", when), **said)
    waiting = federation.root / "global/1/.tmp-1-shards/files/waiting"
    until = time.monotonic() + 60
    while not waiting.exists():
        assert slow.process.poll() is None
        assert time.monotonic() < until
        time.sleep(0.01)
    running = [start(federation, index, **said) for index in (0, 1)]
    ended = [shard.end() for shard in (*running, slow)]
    assert [code for code, _, _ in ended] == [0, 0, 0], ended
    assert not list((federation.root / "global/1").glob(".tmp-*")), "no leftovers"
    alone = federation.aggregate(output="global/1/2")
    assert federation.manifest(1).digest == alone.result["digest"]


@for_release
@pytest.mark.processes
def test_a_pod_that_runs_twice_at_the_same_time_changes_nothing(a_round: Make) -> None:
    federation = a_round()
    said = {"shards": 2, "output": "global/1/2"}
    running = [start(federation, index, **said) for index in (0, 0, 1, 1)]
    ended = [shard.end() for shard in running]
    assert federation.manifest(2).digest == federation.aggregate().result["digest"]
    assert any(code == 0 for code, _, _ in ended[:2])
    assert {code for code, _, _ in ended} <= {0, 75}


@pytest.mark.processes
def test_a_process_without_a_shard_index_fails(a_round: Make) -> None:
    federation = a_round()
    code, message, output = start(federation, -1, shards=2).end()
    assert (code, message and message.reason) == (64, "BadTask"), output


@pytest.mark.release
@pytest.mark.processes
def test_more_shards_than_tensors_give_the_same_model(a_federation: Make) -> None:
    model = {"w": np.ones((3, 2), np.float32), "steps": np.array(4)}
    federation = a_federation(model)
    federation.with_update("a", {"w": np.full((3, 2), 0.5, np.float32), "steps": np.array(9)})
    alone = federation.aggregate(strategy={"name": "FedAdam"})
    together = in_shards(federation, 4, 2, strategy={"name": "FedAdam"})
    assert together.result["digest"] == alone.result["digest"]
    with open_model(federation.root / "global/1/2") as published:
        assert list(published.tensors) == ["steps", "w"]
