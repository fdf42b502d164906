"""Runs trainings whose aggregator writes patches, and plays a site that applies them."""

import dataclasses
import hashlib
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from fedtrain import contract
from fedtrain.aggregation import engine
from fedtrain.aggregation.sharding.file_peers import FilePeers
from fedtrain.contract import AggregateTask, ModelRef, Patch, Receipt
from fedtrain.files import codecs, model_config
from fedtrain.files.manifest import Manifest
from fedtrain.files.modelfiles import INDEX_SUFFIX, open_model
from fedtrain.files.publication import Publication
from fedtrain.files.schema import Kind
from fedtrain.patch.rebuild import rebuild_model
from tests.support.aggregation.federation import UID, Arrays, Federation, write_tensors
from tests.support.aggregation.shard_threads import start_shard_threads

INT8 = {"name": "Int8", "block": 64}
INT2 = {"name": "Int2"}
CODECS = {"BFloat16": {"name": "BFloat16"}, "Int8": INT8, "Int4": {"name": "Int4"}, "Int2": INT2}
KINDS: Mapping[str, Kind] = {"bn.running_var": "buffer", "embedding": "frozen"}
TEXTS = {"config.json": '{"name": "é"}\r\n'}


def a_model() -> dict[str, np.ndarray]:
    """A model with every kind of tensor, and parameters that end within a block."""
    rng = np.random.default_rng(7)
    return {
        "a.weight": rng.normal(size=(101, 103)).astype(np.float32),
        "b.weight": rng.normal(size=(64, 64)).astype(np.float32),
        "b.bias": np.array([-0.0, 1e-42, 3.0], np.float32),
        "scalar": np.array(0.5, np.float32),
        "nothing": np.empty((0, 4), np.float32),
        "embedding": rng.normal(size=500).astype(np.float32),
        "bn.running_var": np.ones(8, np.float32),
        "bn.num_batches_tracked": np.array(5, np.int64),
        "mask": np.array([True, False, False]),
    }


def read_model(path: Path) -> dict[str, np.ndarray]:
    with open_model(path) as model:
        return {name: model.read(name).reshape(info.shape) for name, info in model.tensors.items()}


def read_state(folder: Path) -> dict[str, np.ndarray]:
    """The tensors of the server's state next to a model, or {} if it has none."""
    paths = (folder / (contract.SERVER_FILE + suffix) for suffix in ("", INDEX_SUFFIX))
    return next((read_model(path) for path in paths if path.exists()), {})


def to_bytes(tensors: Arrays) -> dict[str, bytes]:
    return {name: array.tobytes() for name, array in tensors.items()}


def hash_files(folder: Path) -> dict[str, str]:
    """The hash of every file below `folder`, by its relative path."""
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(p.relative_to(folder)): hashlib.sha256(p.read_bytes()).hexdigest() for p in files}


def rebuild(root: Path, old: Path, model: ModelRef, patches: Sequence[Patch], new: Path) -> Path:
    """Apply patches of the training in `root` to `old`, as a site does, and return `new`."""
    new.mkdir(exist_ok=True)
    shutil.copy(root / model.path / contract.MANIFEST_FILE, new)
    folders = [root / patch.folder for patch in patches]
    rebuild_model(old, new, folders, contract.split_digest(model.digest)[0], threads=2)
    return new


class PatchedTraining:
    """A training in the folder `root`, whose rounds aggregate random updates.

    `settings` are fields of every aggregation's task; by default patches are encoded with Int8.
    """

    def __init__(
        self,
        root: Path,
        model: Arrays | None = None,
        kinds: Mapping[str, Kind] = KINDS,
        participants: int = 2,
        algorithm: str = "sha256",
        **settings: Any,
    ) -> None:
        self.root, self.kinds, self.algorithm = root, kinds, algorithm
        self.names = [f"p{number}" for number in range(participants)]
        self.settings = {"download": INT8, "keep_globals": 100, **settings}
        self.federation = Federation(root, model or a_model(), kinds, algorithm=algorithm)
        self.model = ModelRef(path=contract.global_folder(0, 1), digest=self.federation.digest)
        self.initial = self.folder
        for name, text in TEXTS.items():
            (self.folder / name).write_bytes(text.encode())
        manifest = dataclasses.replace(self.manifest, files=model_config.compute_digests(TEXTS))
        (self.folder / contract.MANIFEST_FILE).write_text(manifest.to_json())

    @property
    def folder(self) -> Path:
        """The folder of the current global model."""
        return self.root / self.model.path

    @property
    def manifest(self) -> Manifest:
        return Manifest.from_json((self.folder / contract.MANIFEST_FILE).read_text())

    @property
    def digest(self) -> str:
        """The digest of the current model's tensors."""
        return contract.split_digest(self.model.digest)[0]

    def list_patches(self) -> list[Patch]:
        return contract.list_patches(self.root, self.model.path, self.digest)

    def run_round(self, number: int | None = None, threads: int = 1, **changes: Any) -> None:
        self.aggregate(self.prepare_round(number, **changes), threads)

    def prepare_round(self, number: int | None = None, **changes: Any) -> AggregateTask:
        """Publish the updates of a round, by default the next one, and return its task."""
        number = number or self.manifest.round + 1
        task = AggregateTask(
            training="digits",
            uid=UID,
            round=number,
            attempt=1,
            model=self.model,
            output=contract.global_folder(number, 1),
            candidates=tuple((name, 1) for name in self.names),
            minimum=1,
        )
        task = dataclasses.replace(task, **self.settings | changes)
        for name in self.names:
            self.publish_update(task, name, self.make_update(number, name))
        return task

    def aggregate(self, task: AggregateTask, threads: int = 1) -> None:
        """Run `task` in this process, with a thread for each shard, and continue from its model."""

        def run_shard(index: int) -> contract.Message:
            with FilePeers(task, self.root, index, timeout=20) as peers:
                return engine.aggregate(task, self.root, threads, peers)

        if task.shards == 1:
            message = engine.aggregate(task, self.root, threads)
        else:
            with start_shard_threads(task.shards) as pool:
                message, *_ = pool.map(run_shard, range(task.shards))
        self.model = ModelRef(path=task.output, digest=message.result["digest"])

    def make_update(self, number: int, participant: str) -> dict[str, np.ndarray]:
        rng = np.random.default_rng([number, self.names.index(participant)])
        return {
            name: np.asarray(
                rng.normal(0, 0.01, array.shape)
                if array.dtype.kind == "f"
                else rng.integers(0, 2, array.shape) * number,
                array.dtype,
            )
            for name, array in self.federation.model.items()
            if self.kinds.get(name) != "frozen"
        }

    def publish_update(self, task: AggregateTask, participant: str, update: Arrays) -> None:
        """Publish `update` with the task's codec, in place of any earlier one."""
        tensors = dict(update)
        if (codec := codecs.create_codec(task.codec)) is not None:
            for name, array in update.items():
                if array.dtype.kind == "f" and name not in self.kinds:
                    parts = zip(codec.parts(array.shape), codec.encode(array.ravel()), strict=True)
                    tensors |= {name + p.suffix: values.reshape(p.shape) for p, values in parts}
        folder = self.root / contract.update_folder(participant, task.round, 1)
        shutil.rmtree(folder, ignore_errors=True)
        folder.parent.mkdir(parents=True, exist_ok=True)
        with Publication(folder) as new:
            digest, size = write_tensors(new.path / contract.UPDATE_FILE, tensors, self.algorithm)
            receipt = Receipt(
                training=UID,
                round=task.round,
                participant=participant,
                attempt=1,
                base=task.model.digest,
                digest=digest,
                size=size,
                samples=1 + self.names.index(participant),
                steps=1,
                learning_rate=0.1,
                norm=1.0,
                codec=task.codec,
            )
            new.commit(receipt.to_json())
