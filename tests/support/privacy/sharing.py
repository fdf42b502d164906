"""`SharingFederation`: participants that share their noise, one after another in this process.

    federation = SharingFederation(folder=tmp_path, patch=monkeypatch)
    federation.run_scripts(lambda name: script(records(20)))

Keys, ledgers, updates, key holders and the aggregator are real. The inherited methods `gather`,
`open`, `ask` and `publish` run the single steps of a round.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from benchmarks.harness.sealed_federation import SealedFederation
from fedtrain import rounds
from fedtrain.contract import (
    IDENTITY_ENV,
    ROOT_ENV,
    SCRATCH_ENV,
    SUM_FILE,
    TASK_ENV,
    UPDATE_FILE,
    AggregateTask,
    Message,
    ModelRef,
    ParticipantTask,
    Receipt,
    Role,
    encode_task,
    gathered_folder,
    global_folder,
    opening_folder,
    update_folder,
)
from fedtrain.files.manifest import Manifest
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import TensorFile
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from fedtrain.privacy.accounting import shares
from fedtrain.privacy.dpsgd import randomness
from fedtrain.sealing import fixed_point, keystreams, masks
from tests.support.privacy.hospital import classify, records, small_model

Script = Callable[[], object]
GENEROUS = {"epsilon": 1000.0, "delta": 1e-5, "rounds": 3}
"""A budget with little noise, and therefore with fine units."""
ADAM = {"name": "FedAdam", "learningRate": 0.05, "beta1": 0.9, "beta2": 0.99, "tau": 0.001}


def script(
    data: Any = None,
    form: str = "train_privately",
    *,
    build: Callable[[], Any] = small_model,
    loss: Any = classify,
    **given: Any,
) -> Script:
    """A script that trains with one of `hospital.FORMS`. given: further arguments of that form."""
    data, given = records(20) if data is None else data, {"patients": None, **given}

    def run() -> None:
        model = build()
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        for rnd in rounds(model, optimizer=optimizer):
            if form == "private":
                net, private, loader = rnd.private(model, optimizer, data, **given)
                for record in loader:
                    loss(net, record).backward()
                    private.step()
            else:
                rnd.train_privately(model, optimizer, data, loss=loss, **given)
            rnd.submit(samples=len(data), metrics={"records": len(data)})

    return run


def remove_noise(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(randomness.SecretStream, "draw_normal", lambda _, count: np.zeros(count))


@dataclass(kw_only=True)
class SharingFederation(SealedFederation):
    """A training with shared noise, whose first two participants are the key holders.

    initial: the script that publishes the untrained model. settings: further fields of every
    participant's task.
    """

    names: Sequence[str] = ("north", "south", "west")
    shapes: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    holders: int = 2
    colluders: int = 1
    rate: float = 1.0
    budget: Any = field(default_factory=lambda: {"epsilon": 8.0, "delta": 1e-5, "rounds": 3})
    initial: Script = field(default_factory=script)
    settings: Mapping[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        keys = {name: SecretKey.generate(name) for name in self.names}
        public, holders = [key.public for key in keys.values()], self.names[: self.holders]
        self.roster = Roster.from_keys(public, holders, self.minimum, self.colluders)
        self.identities = {n: ParticipantIdentity(key, self.roster) for n, key in keys.items()}
        for name, identity in self.identities.items():
            write_identity(identity, self.folder / "identities" / name)
        self.patch.setattr(sys, "excepthook", sys.excepthook)
        self.patch.setenv(ROOT_ENV, str(self.root))
        task = self.task(Role.INIT, self.names[0], 0, 1, global_folder(0, 1), **self.settings)
        self.enter(task)
        self.initial()
        manifest = Manifest.from_json((self.root / task.output / "manifest.json").read_text())
        self.model = ModelRef(path=task.output, digest=manifest.digest)

    @property
    def sealing(self) -> dict[str, Any]:
        rules = {"holders": list(self.roster.holders), "minimum": self.minimum}
        return {"parties": len(self.names), **rules}

    @property
    def share(self) -> shares.Share:
        return shares.compute_share(self.budget, self.rate, self.minimum, self.colluders)

    def scratch(self, name: str) -> Path:
        """The participant's scratch volume, which holds its ledger."""
        return self.folder / "scratch" / name

    def train_task(
        self, name: str, number: int = 1, attempt: int = 1, **changes: Any
    ) -> ParticipantTask:
        output = update_folder(name, number, attempt)
        task = self.task(Role.TRAIN, name, number, attempt, output, **self.settings)
        task = replace(task, model=self.model, roster=self.roster.fingerprint, strategy="FedAdam")
        usual = {"sealing": self.sealing, "budget": self.budget}
        return replace(task, **usual | {"shared_noise": {"rate": self.rate}} | changes)

    def enter(self, task: ParticipantTask) -> None:
        """Give this process the task, with its participant's identity and scratch volume."""
        self.patch.setenv(TASK_ENV, encode_task(task))
        self.patch.setenv(IDENTITY_ENV, str(self.folder / "identities" / task.participant))
        self.patch.setenv(SCRATCH_ENV, str(self.scratch(task.participant)))

    def take_part(
        self, name: str, run: Script, number: int = 1, attempt: int = 1, **changes: Any
    ) -> Receipt:
        """Run a participant's script for one attempt. changes: fields of its task."""
        task = self.train_task(name, number, attempt, **changes)
        self.enter(task)
        run()
        return Receipt.from_json((self.root / task.output / "receipt.json").read_text())

    def aggregate_task(self, role: Role, output: str, number: int, **more: Any) -> AggregateTask:
        usual = {"budget": self.budget, "shared_noise": {"rate": self.rate}, "strategy": ADAM}
        return super().aggregate_task(role, output, number, **usual | more)

    def finish_round(self, number: int = 1, **more: Any) -> Message:
        """Sum and open everybody's first attempt, and publish the next model."""
        self.gather(self.names, number=number)
        candidates = tuple((name, 1) for name in sorted(self.names))
        return self.open_and_publish(number=number, candidates=candidates, **more)

    def run_scripts(self, of: Callable[[str], Script], number: int = 1, **more: Any) -> Message:
        """Run a whole round with each participant's script. more: for the aggregator's task."""
        for name in self.names:
            self.take_part(name, of(name), number)
        return self.finish_round(number, **more)

    def list_sent(self) -> list[str]:
        """All files of updates on the exchange, also unfinished ones."""
        return sorted(path.name for path in (self.root / "updates").rglob("*") if path.is_file())

    def read_sum(self, number: int = 1) -> dict[str, np.ndarray]:
        """The noisy sum of a finished round, as the coordinator can compute it."""
        total = _read_integers(self.root / gathered_folder(number, 1) / SUM_FILE)
        for holder in self.roster.holders:
            opening = _read_integers(self.root / opening_folder(holder, number, 1) / UPDATE_FILE)
            total = {name: total[name] - opening[name] for name in total}
        return {name: values / self.share.scale for name, values in total.items()}

    def read_update(self, name: str, number: int = 1, attempt: int = 1) -> dict[str, np.ndarray]:
        """One participant's noisy update, as somebody with both holders' keys can compute it."""
        task = self.train_task(name, number, attempt)
        receipt = Receipt.from_json((self.root / task.output / "receipt.json").read_text())
        context = masks.seed_context(self.roster, task.training, (task.uid, number, name, attempt))
        update = _read_integers(self.root / task.output / UPDATE_FILE)
        specs = (
            TensorSpec(name=tensor, dtype="I32", shape=values.shape, kind="integer")
            for tensor, values in update.items()
        )
        offsets = fixed_point.mask_offsets(Schema.from_specs(specs))
        for holder, box in (receipt.seeds or {}).items():
            stream = keystreams.Keystream(self.identities[holder].key.decrypt(box, context))
            for tensor, values in update.items():
                mask = np.zeros(values.size, np.uint32)
                stream.add_to(mask, offsets[tensor])
                update[tensor] = values - mask.view(np.int32)
        return {tensor: values / self.share.scale for tensor, values in update.items()}


def _read_integers(path: Path) -> dict[str, np.ndarray]:
    with TensorFile.open(path) as file:
        return {name: file.read(name).reshape(-1) for name in file.tensors}
