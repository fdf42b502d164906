"""The digits example learns, and gives the same result in a second run and with more processes."""

import gzip
import json
import runpy
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from devcluster.ports import free_ports
from fedtrain.contract import ROOT_ENV, TASK_ENV, ModelRef, ParticipantTask, encode_task
from fedtrain.files.tensorfile import TensorFile, TensorWriter
from tests.support.docs import blocks, find_script_warnings, forbid_script_warnings, run
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

pytest.importorskip("sklearn")
TRAIN = Path(__file__).resolve().parents[2] / "examples" / "01-digits" / "train.py"
ONE_EPOCH = {"parameters": {"localEpochs": 1}}
PART = ["--part", "0", "--parts", "5", "--dropout", "0"]


def update_of(exchange: Any, task: ParticipantTask) -> dict[str, Any]:
    with TensorFile.open(exchange.root / task.output / "update.safetensors") as file:
        return {name: file.read(name).astype(np.float64) for name in file.tensors}


@for_release  # tests/distributed covers the ranks of one node, and of two nodes
def test_two_by_two_processes_train_what_one_process_trains(exchange: Any) -> None:
    """The test simulates two nodes, each with a real torchrun."""
    exchange.publish_initial(TRAIN, arguments=PART)
    (port,) = free_ports(1)
    address = {"PET_NNODES": "2", "PET_MASTER_ADDR": "localhost", "PET_MASTER_PORT": str(port)}
    one, again, four = (exchange.train(attempt=attempt, **ONE_EPOCH) for attempt in (1, 2, 3))
    started = [
        exchange.start(TRAIN, one, arguments=PART),
        exchange.start(TRAIN, again, arguments=PART),
        *(
            exchange.start(
                TRAIN,
                four,
                arguments=PART,
                processes=2,
                env=address | {"PET_NODE_RANK": str(node)},
            )
            for node in range(2)
        ),
    ]
    ended = [running.end() for running in started]
    assert {end.code for end in ended} == {0}, "\n".join(end.log for end in ended)
    assert not any(find_script_warnings(end.log) for end in ended)
    # Every run of one process gives the same bits. Four processes sum gradients in another order
    # than one process.
    assert exchange.receipt(one).digest == exchange.receipt(again).digest
    alone, together = update_of(exchange, one), update_of(exchange, four)
    for name, delta in alone.items():
        assert np.linalg.norm(together[name] - delta) <= 1e-4 * np.linalg.norm(delta), name
    receipts = exchange.receipt(one), exchange.receipt(four)
    assert receipts[0].samples == receipts[1].samples == 159
    assert receipts[0].metrics["loss"] == pytest.approx(receipts[1].metrics["loss"], rel=1e-4)


class Federation:
    """Runs the digits example's participants in the test's process, and averages their updates
    without the aggregator.
    """

    def __init__(self, exchange: Any, monkeypatch: pytest.MonkeyPatch, split: str) -> None:
        self.exchange, self.patch, self.split = exchange, monkeypatch, split
        forbid_script_warnings(monkeypatch)
        monkeypatch.setenv(ROOT_ENV, str(exchange.root))
        monkeypatch.setattr(sys, "excepthook", sys.excepthook)
        self.perform(0, exchange.init())
        manifest = json.loads((exchange.root / "global/0/1/manifest.json").read_text())
        self.model = ModelRef(path="global/0/1", digest=manifest["digest"])

    def perform(self, part: int, task: ParticipantTask) -> None:
        self.patch.setenv(TASK_ENV, encode_task(task))
        self.patch.setattr(
            sys, "argv", [str(TRAIN), "--part", str(part), "--parts", "5", "--split", self.split]
        )
        runpy.run_path(str(TRAIN))

    def round(self, number: int, parts: list[int]) -> None:
        root, mean, total = self.exchange.root, dict[str, Any](), 0
        for part in parts:
            task = self.exchange.train(f"p{part}", model=self.model, round=number)
            self.perform(part, task)
            samples = self.exchange.receipt(task).samples
            total += samples
            for name, delta in update_of(self.exchange, task).items():
                mean[name] = mean.get(name, 0) + samples * delta
        old, new = root / self.model.path, root / f"global/{number}/1"
        new.mkdir(parents=True)
        (new / "schema.json").write_text((old / "schema.json").read_text())
        with (
            TensorFile.open(old / "model.safetensors") as base,
            TensorWriter(new / "model.safetensors", tuple(base.tensors.values())) as file,
        ):
            for name in base.tensors:
                folded = base.read(name) + mean[name] / total
                file.write(name, 0, folded.astype(np.float32))
            self.model = ModelRef(path=f"global/{number}/1", digest=file.digest())

    def accuracy(self, number: int) -> float:
        task = self.exchange.evaluate(model=self.model, round=number)
        self.perform(0, task)
        return float(self.exchange.receipt(task).metrics["accuracy"])


@for_release  # tests/e2e/test_digits.py trains the digits example on a cluster
def test_three_of_five_learn_the_digits_together(
    exchange: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    federation = Federation(exchange, monkeypatch, "iid")
    assert federation.accuracy(0) < 0.3
    for number, parts in enumerate(([2, 3, 4], [0, 1, 2], [0, 1, 3], [0, 1, 2]), start=1):
        federation.round(number, parts)
    assert federation.accuracy(4) > 0.93


def write_idx(path: Path, values: np.ndarray) -> None:
    data = bytes([0, 0, 8, values.ndim]) + np.array(values.shape, ">u4").tobytes()
    data += values.astype(np.uint8).tobytes()
    path.write_bytes(gzip.compress(data) if path.suffix == ".gz" else data)


@for_release
def test_the_readmes_line_trains_on_idx_files(tmp_path: Path) -> None:
    """Each digit is a bright row of its own. Two hospitals are enough to show where a flag goes."""
    (tmp_path / "mnist").mkdir()
    for kind, count, suffix in (("train", 300, ".gz"), ("t10k", 20, "")):
        labels, images = np.arange(count) % 10, np.zeros((count, 28, 28))
        images[np.arange(count), 4 + 2 * labels] = 255
        write_idx(tmp_path / f"mnist/{kind}-images-idx3-ubyte{suffix}", images)
        write_idx(tmp_path / f"mnist/{kind}-labels-idx1-ubyte{suffix}", labels)
    (tmp_path / "train.py").write_text(TRAIN.read_text())
    manifest = yaml.safe_load(TRAIN.with_name("federation.yaml").read_text())
    spec = manifest["spec"]
    ((_, line),) = blocks(TRAIN.with_name("README.md"), "yaml")
    spec["trainer"] |= yaml.safe_load(line)
    spec |= {"rounds": 2, "selection": {}, "participants": spec["participants"][:2]}
    spec["parameters"] |= {"batch": 8, "lr": 0.02}
    (tmp_path / "federation.yaml").write_text(yaml.safe_dump(manifest))

    run("fedtrain run federation.yaml --out out", tmp_path)

    status = yaml.safe_load((tmp_path / "out/status.yaml").read_text())
    assert status["metrics"]["accuracy"] > 0.9
    record = yaml.safe_load((tmp_path / "out/rounds/digits-00002.yaml").read_text())
    assert [one["samples"] for one in record["status"]["participants"]] == [33, 67]


def test_mnist_is_scored_in_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The activations of all its test images at once would need gigabytes."""
    for kind, count in (("train", 10), ("t10k", 1200)):
        write_idx(tmp_path / f"{kind}-images-idx3-ubyte", np.full((count, 4, 4), 255))
        write_idx(tmp_path / f"{kind}-labels-idx1-ubyte", np.zeros(count))
    monkeypatch.setattr(sys, "argv", ["train.py", "--mnist", str(tmp_path)])
    source = TRAIN.read_text().partition("# ---- the training")[0]
    names: dict[str, Any] = {}
    exec(compile(source, "train.py", "exec"), names)
    batches = []
    names["model"].register_forward_pre_hook(lambda _, inputs: batches.append(inputs[0]))

    assert names["evaluate"](names["model"])["samples"] == 1200

    assert [len(batch) for batch in batches] == [500, 500, 200]
    assert batches[0].max() == names["images"].max() == 1


def test_parts_differ_in_size_and_share_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(TASK_ENV, raising=False)
    source = TRAIN.read_text().partition("# ---- the model")[0]
    for split, classes in (("iid", 10), ("shards", 6)):
        mine = []
        for part in range(5):
            monkeypatch.setattr(
                sys, "argv", ["train.py", "--part", str(part), "--parts", "5", "--split", split]
            )
            names: dict[str, Any] = {}
            exec(compile(source, "train.py", "exec"), names)
            mine.append(names["mine"])
            assert len(set(names["labels"].tolist())) <= classes
        assert sorted(np.concatenate(mine)) == list(range(1437))
        assert len({len(part) for part in mine}) > 1
